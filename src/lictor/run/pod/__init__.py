"""The programs for pods: the init container, the node proxy, and the relay of probes."""
