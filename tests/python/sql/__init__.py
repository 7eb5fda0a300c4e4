"""Tests the example sql-service over HTTP. Needs user namespaces."""
