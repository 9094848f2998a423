"""Keeps a write of config entries from undoing a release."""
