"""Takes over the data directory of a Consul client agent. Loaded only with ``consul_data_dir``."""
