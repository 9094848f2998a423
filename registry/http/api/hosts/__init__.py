"""The routes of hosts, invitations and the agent CA."""
