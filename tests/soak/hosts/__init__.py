"""The package and `lictor install`, on hosts that boot systemd."""
