"""Runs the commands of the manual word for word: see scripts/test-manual.sh."""
