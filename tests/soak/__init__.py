"""The long programs of ``make soak`` and ``make release-check``; see ``long_runs/parts.py``.

A random one takes a seed, and the same seed gives the same run.
"""
