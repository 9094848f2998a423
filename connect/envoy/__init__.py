"""Starts Envoy and monitors it. Its parent process must stay small: no asyncio, no gRPC."""
