"""Who may be a server: admission to Raft, the server key, and the servers that get tokens."""
