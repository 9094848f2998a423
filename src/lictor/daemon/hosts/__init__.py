"""The agent as a host of a cluster that issues its credentials (``docs/decisions/0027``)."""
