"""Import of snapshots made by Consul 1.8 to 2.0. Pure; it loads ``cryptography``."""
