"""Runs other people's programs against Lovebird's.

Needs Node.js 26, and Debian's packages chromium, curl, kcat and nginx.
"""
