"""The parts of ``lictor plan`` and ``lictor apply``."""
