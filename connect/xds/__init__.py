"""The xDS control plane for Envoy and proxyless gRPC clients. Serving needs the extra ``envoy``."""
