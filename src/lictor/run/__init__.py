"""The ``lictor run`` process: a program, its registration and its sidecar."""
