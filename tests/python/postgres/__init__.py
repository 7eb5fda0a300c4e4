"""Tests the source for PostgreSQL. Needs Debian's packages postgresql, pgbouncer and openssl.

In `test_kills`, LOVEBIRD_SECONDS sets the length of the load, which is 300 by default. LOVEBIRD_SEED chooses
the kills. On two cores, only an optimized `test-program` keeps up with that load.
"""
