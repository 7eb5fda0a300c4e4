"""Tests the rules in `deploy/alerts.yaml`, and the places that show troubles.

Needs promtool on the PATH, gcc, curl and user namespaces.
"""
