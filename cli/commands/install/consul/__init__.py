"""``lictor install -from-consul``: replaces the Consul agent of this host, and returns to it."""
