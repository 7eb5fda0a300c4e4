"""Tests `/openapi.json` with a public validator, two generators of clients, and a fuzzer.

Needs a JDK, Node.js 26, and Debian's libgeronimo-annotation-1.3-spec-java.
"""
