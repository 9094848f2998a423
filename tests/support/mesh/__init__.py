"""Shared fixtures of the mesh tests: a fake agent with scripted responses, and virtual time."""
