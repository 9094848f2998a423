"""``lictor install``: makes this host a member of a cluster, under systemd."""
