"""Tests the example job-views under load and kills.

LOVEBIRD_SECONDS sets the least length of the load. LOVEBIRD_SEED chooses the input and the kills.
"""
