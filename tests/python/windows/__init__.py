"""The build for Windows, under Wine. Needs Wine and MinGW. `.ci/run windows` builds and runs it."""
