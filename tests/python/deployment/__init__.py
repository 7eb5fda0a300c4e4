"""Tests the files in `deploy`. Needs user namespaces, and Debian's package iproute2.

`tool/tests/commands/serve/deployment.rs` runs each test as one of cargo's slow tests.
"""
