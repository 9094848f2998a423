"""How calls reach a program in the mesh: only through its sidecar, and never as local calls."""
