"""Clock, disk, network, randomness and TLS, and the primitives that every package shares."""
