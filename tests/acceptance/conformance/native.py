"""The column in which the callees are ASGI applications that have joined the mesh themselves."""

import asyncio
import json
import time
from concurrent.futures import Future
from dataclasses import asdict
from threading import Thread

from lictor.connect.client import caller, join, serve_asgi

from .application import Seen
from .mesh import ASGI, BUILT_IN, Mesh


class Application:
    """Records and echoes requests as ``application`` does, of whose headers it knows two."""

    def __init__(self, instance, requests):
        self._instance, self._requests = instance, requests

    async def __call__(self, scope, receive, send):
        if scope["type"] != "http":
            return
        headers, body, more = {}, b"", True
        for name, value in scope["headers"]:
            headers.setdefault(name.decode(), []).append(value.decode())
        while more:
            message = await receive()
            body, more = body + message.get("body", b""), message.get("more_body")
        target = b"?".join(filter(None, (scope["raw_path"], scope["query_string"]))).decode()
        seen = Seen(self._instance, scope["method"], target, headers, body.decode(), {})
        seen.caller = caller(scope).uri
        name = headers.get("x-test-id", [""])[0]
        self._requests.setdefault(name, []).append(seen)
        await send({"type": "http.response.start", "status": 200})
        if "x-test-stream" not in headers:
            await send({"type": "http.response.body", "body": json.dumps(asdict(seen)).encode()})
            return
        for _ in range(3600):
            if name not in self._requests:
                break
            line = b"%f\n" % time.monotonic()
            await send({"type": "http.response.body", "body": line, "more_body": True})
            await asyncio.sleep(0.05)
        await send({"type": "http.response.body", "body": b"end\n"})


class AsgiServices(Mesh):
    """``web`` has the built-in proxy. Each callee is served by ``serve_asgi``, in a thread."""

    ejects_over_tcp = False
    """No row of this column restarts ``web``, so one row's ejection would last into the next."""

    def __init__(self, site):
        super().__init__(site, caller=BUILT_IN, callee=ASGI)

    def add_callees(self):
        for body in self.registrations.values():
            self.add_callee(body)

    def add_callee(self, body, stack=None):
        stack, token = stack or self.stack, self.token_of(body["Name"])
        address = self.site.agents[self.callee_agent].address
        port, stopped = Future(), Future()

        async def serve():
            async with join(body["Name"], f"http://{address}", token=token) as mesh:
                app = Application(body["ID"], self.requests)
                listener = await serve_asgi(mesh, app, "127.0.0.1", 0, drain_timeout=1)
                port.set_result(listener.address[1])
                await asyncio.wrap_future(stopped)

        thread = Thread(target=lambda: asyncio.run(serve()), daemon=True)
        thread.start()
        stack.callback(thread.join, 30)
        stack.callback(stopped.set_result, None)
        native = {"Address": "127.0.0.1", "Port": port.result(30), "Connect": {"Native": True}}
        stack.enter_context(self.registered(self.callee_agent, token, body | native))

    def endpoint_of(self, instance):
        return instance
