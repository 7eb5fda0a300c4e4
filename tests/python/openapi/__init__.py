"""Tests `/openapi.json` with a public validator, a generator of clients, and a fuzzer."""
