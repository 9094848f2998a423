"""Replaces a running proxy by passing its listening sockets to a successor."""
