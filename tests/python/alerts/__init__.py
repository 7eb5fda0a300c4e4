"""Tests the rules in `deploy/alerts.yaml`. Needs promtool on the PATH, and user namespaces."""
