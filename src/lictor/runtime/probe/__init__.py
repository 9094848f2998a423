"""The HTTP client of every health check and probe.

A check calls other people's programs, so this client accepts what Consul and the kubelet accept.
aiohttp refuses many such responses, rewrites URLs, and is too large for a proxy.
"""
