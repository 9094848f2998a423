"""The base class of the mesh's errors. Each is defined beside the code that raises it."""


class ConnectError(Exception):
    """Base of every exception class in ``lictor.connect``; many are also a built-in error."""
