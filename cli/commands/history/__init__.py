"""The commands that read the history, and restore from it."""
