"""Holds only a compatibility import path."""
