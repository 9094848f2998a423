"""Read requests ("questions"): hashable values with an explicit RPC tag.

Equal questions have equal answers at the same state, so one evaluation serves every caller.
"""
