"""A scripted Docker engine on loopback. It answers only GET."""

import hashlib
import json
import threading
import time
from contextlib import suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import urlsplit


def container(name, lictor=(), *, labels=(), ports=None, on=("0.0.0.0", "::"), **fields):
    """An entry of the list. ``ports`` maps each port to the published one, or to 0."""
    bindings = [
        {"PrivatePort": port, "Type": "tcp"} | ({"IP": ip, "PublicPort": public} if public else {})
        for port, public in ({80: 32768} if ports is None else ports).items()
        for ip in on
    ]
    return {
        "Id": hashlib.sha256(name.encode()).hexdigest(),
        "Names": [f"/{name}"],
        "State": "running",
        "Status": "Up 2 minutes",
        "Labels": {f"lictor.{key}": value for key, value in dict(lictor).items()} | dict(labels),
        "Ports": bindings,
        "HostConfig": {"NetworkMode": "shop"},
        "NetworkSettings": {"Networks": {"shop": {"IPAddress": "127.0.1.2"}}},
        **fields,
    }


class FakeDocker(ThreadingHTTPServer):
    def __init__(self, engine_id="one"):
        super().__init__(("127.0.0.1", 0), _Handler)
        self.url = f"tcp://127.0.0.1:{self.server_port}"
        self.engine_id = engine_id
        self.containers, self.configs, self.events = {}, {}, []
        self.overrides = {}
        """A status and a body, by path."""
        self.changed, self.is_closed = threading.Condition(), False
        threading.Thread(target=self.serve_forever, args=(0.02,), daemon=True).start()

    def close(self):
        with self.changed:
            self.is_closed = True
            self.changed.notify_all()
        self.shutdown()
        self.server_close()

    def put(self, entry, **config):
        self.configs[entry["Id"]], self.containers[entry["Id"]] = config, entry
        self.emit("start", entry)

    def remove(self, entry):
        del self.containers[entry["Id"]]
        self.emit("die", entry)

    def emit(self, action, entry, **attributes):
        actor = {"ID": entry["Id"], "Attributes": attributes}
        with self.changed:
            self.events.append({"Action": action, "Actor": actor, "timeNano": time.time_ns()})
            self.changed.notify_all()
            return self.events[-1]

    def answer(self, path):
        match path.split("/")[1:]:
            case ["version"]:
                return 200, {"ApiVersion": "1.44"}
            case ["info"]:
                return 200, {"ID": self.engine_id}
            case ["containers", "json"]:
                return 200, list(self.containers.values())
            case ["containers", id_, "json"] if id_ in self.containers:
                state = {"StartedAt": "2020-01-01T00:00:00.123456789Z"}
                return 200, {"Config": self.configs[id_], "State": state}
        return 404, {"message": "not found"}


class _Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def log_message(self, *_):
        pass

    def handle(self):
        with suppress(ConnectionError):  # the sync was stopped
            super().handle()

    def do_GET(self):
        path = urlsplit(self.path).path.removeprefix("/v1.44")
        if path == "/events":
            self._stream()
            return
        status, value = self.server.overrides.get(path) or self.server.answer(path)
        body = json.dumps(value).encode()
        self.send_response(status)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def _stream(self):
        self.send_response(200)
        self.send_header("Transfer-Encoding", "chunked")
        self.send_header("Connection", "close")
        self.end_headers()
        engine, sent = self.server, 0
        with engine.changed:
            while not engine.is_closed:
                for event in engine.events[sent:]:
                    line = json.dumps(event).encode() + b"\n"
                    self.wfile.write(b"%x\r\n%s\r\n" % (len(line), line))
                sent = len(engine.events)
                engine.changed.wait()
