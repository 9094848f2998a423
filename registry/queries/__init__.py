"""The read path: evaluates questions against the state store, filters and caches the answers."""
