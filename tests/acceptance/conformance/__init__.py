"""The conformance table: mesh behaviours in real traffic, for each data plane."""
