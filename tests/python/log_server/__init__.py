"""Tests the example `log-server`. `test_postgres` needs Debian's packages postgresql, kcat and curl.

`test_full_disk` needs user namespaces.
"""
