"""The unprivileged proxy of a node's containers, on which the proxy of its pods is built."""
