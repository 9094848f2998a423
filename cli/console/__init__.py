"""Flags, input and output formats."""
