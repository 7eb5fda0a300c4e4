"""Runs real programs on this machine, for the tests and benchmarks in Python. It needs only Python 3.11.

    programs     finds a program of a build by its name
    processes    runs a command, or starts a process that is always cleaned up
    ports        reserves free ports on loopback
    waiting      waits for a condition
    http         sends requests, and reads streams of events
    load         offers requests at a fixed rate
    cluster      the nodes of a Lovebird program, and the operator's tool
    postgres     a PostgreSQL server

Whatever owns a process, a port or a folder is a context manager. A test passes it to `enterContext`.
"""
