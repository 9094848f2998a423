"""A response that stays open across a change."""

import http.client
import time
import uuid
from contextlib import closing

BROKEN = (OSError, http.client.HTTPException)


class Stream:
    """A response in which the application sends the time until :meth:`finish`."""

    def __init__(self, mesh, port):
        self._name, self._requests = str(uuid.uuid4()), mesh.requests
        self._is_broken = False
        self._connection = mesh.connect(port)
        headers = {"Host": "api", "X-Test-Id": self._name, "X-Test-Stream": "1"}
        self._connection.request("GET", "/stream", headers=headers)
        self._response = self._connection.getresponse()
        if self._response.status != 200:
            with closing(self._connection):
                raise AssertionError(f"{self._response.status}: {self._response.read()!r}")
        self.instance = self._requests[self._name][-1].instance

    def __repr__(self):
        return f"<{'broken' if self._is_broken else 'intact'} stream from {self.instance}>"

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self._requests.pop(self._name, None)
        self._response.close()
        self._connection.close()

    def flows(self, *, after=0.0):
        """Whether a line arrives that the application sends ``after`` seconds from now."""
        wanted = time.monotonic() + after
        try:
            while not self._is_broken and (line := self._response.readline()):
                if float(line) > wanted:
                    return True
        except BROKEN:
            pass
        self._is_broken = True
        return False

    def finish(self):
        """Let the application end the response; return whether its end arrives."""
        self._requests.pop(self._name, None)
        try:
            self._is_broken = self._is_broken or not self._response.read().endswith(b"end\n")
        except BROKEN:
            self._is_broken = True
        self._connection.close()
        return not self._is_broken
