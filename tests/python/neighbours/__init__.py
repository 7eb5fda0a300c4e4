"""Runs other people's programs against Lovebird's.

Needs Debian's packages chromium, curl, kcat, nginx and npm.
"""
