"""The secrets in a configuration, and the files that they may come from."""
