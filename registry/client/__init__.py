"""The client agent's backend: RPC to the servers, and cached subscriptions."""
