"""Real agents and proxies on slow, lossy and broken links."""
