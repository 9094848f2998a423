"""The commands of hosts, invitations and the agent CA (``docs/decisions/0027``)."""
