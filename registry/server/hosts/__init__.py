"""What servers do for the hosts that the cluster manages (``docs/decisions/0027``)."""
