"""As much of an API server as the sync uses, on loopback, with faults on demand."""

import json
import threading
from contextlib import suppress
from copy import deepcopy
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import parse_qsl, urlsplit

PAGE = 2


class FakeKubernetes(ThreadingHTTPServer):
    def __init__(self, uid="one", tls=None):
        super().__init__(("127.0.0.1", 0), Handler)
        self.url, self.uid = f"http://127.0.0.1:{self.server_port}", uid
        self.tls = tls
        """The context of new connections."""
        if tls:
            self.url = self.url.replace("http", "https")
        self.keep_alive = False
        self.tokens = None
        """The bearer tokens that it accepts; ``None`` for any."""
        self.rejected = []
        """The token of each request that got a 401."""
        self.changed = threading.Condition()
        self.objects = {}
        self.events = []
        """An event's version is its position, from 1."""
        self.requests = []
        """The method, the kind and the query of each."""
        self.fault = lambda method, kind, query: None
        """Returns the status with which a request fails."""
        self.generation = 0
        """Watches of an earlier one end with 410, unless they are silenced."""
        self.silenced = -1
        self.compacted = 0
        """A watch from an older version ends with 410, also if it opens only later."""
        self.bookmark()
        threading.Thread(target=self.serve_forever, args=(0.01,), daemon=True).start()

    def finish_request(self, request, address):
        if not self.tls:
            super().finish_request(request, address)
            return
        with suppress(OSError), self.tls.wrap_socket(request, server_side=True) as secured:
            super().finish_request(secured, address)

    def close(self):
        self.generation = None
        self.bookmark()
        self.shutdown()
        self.server_close()

    def put(self, *objects):
        with self.changed:
            for each in map(deepcopy, objects):
                version = str(len(self.events) + 1)
                each["metadata"] = {"uid": version, **each["metadata"], "resourceVersion": version}
                self.objects[key_of(each)] = each
                self._emit("MODIFIED", each)

    def delete(self, each):
        with self.changed:
            gone = deepcopy(self.objects.pop(key_of(each)))
            gone["metadata"]["resourceVersion"] = str(len(self.events) + 1)
            self._emit("DELETED", gone)

    def bookmark(self):
        with self.changed:
            self._emit("BOOKMARK", {"metadata": {"resourceVersion": str(len(self.events) + 1)}})

    def expire_watches(self):
        with self.changed:
            self.generation += 1
            self.bookmark()
            self.compacted = len(self.events)

    def silence_watches(self):
        self.silenced = self.generation
        self.generation += 1

    def external_names(self):
        with self.changed:
            specs = {key[2]: each.get("spec", {}) for key, each in self.objects.items()}
        return {
            name: spec["externalName"] for name, spec in specs.items() if "externalName" in spec
        }

    def writes(self):
        return [method for method, _, _ in self.requests if method != "GET"]

    def _emit(self, kind, each):
        self.events.append({"type": kind, "object": each})
        self.changed.notify_all()


def key_of(each):
    metadata = each["metadata"]
    return f"{each['kind'].lower()}s", metadata.get("namespace", ""), metadata["name"]


class Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def log_message(self, *_):
        """Keeps the tests' output clean."""

    def do_GET(self):
        fake, url = self.server, urlsplit(self.path)
        query, words = dict(parse_qsl(url.query)), url.path.split("/v1/")[1].split("/")
        is_scoped = words[0] == "namespaces" and len(words) > 2
        namespace, (kind, *name) = (words[1], words[2:]) if is_scoped else ("", words)
        body = json.loads(self.rfile.read(int(self.headers.get("Content-Length", 0))) or "null")
        fake.requests.append((self.command, kind, query))
        token = self.headers.get("Authorization", "").partition(" ")[2]
        with suppress(ConnectionError):
            if fake.tokens is not None and token not in fake.tokens:
                fake.rejected.append(token)
                self.reply(401, {"code": 401, "message": "Unauthorized"})
            elif status := fake.fault(self.command, kind, query):
                self.reply(status, {"code": status, "message": "a fault"})
            elif kind == "namespaces":
                self.reply(200, {"metadata": {"uid": fake.uid}})
            elif self.command != "GET":
                with fake.changed:
                    self.reply(self.write(namespace, "".join(name), body), {})
            elif "watch" in query:
                self.watch(kind, namespace, query)
            else:
                self.page(kind, namespace, query)

    do_POST = do_PATCH = do_DELETE = do_GET  # noqa: N815

    def reply(self, status, body):
        content = json.dumps(body).encode()
        self.send_response(status)
        self.send_header("Content-Length", str(len(content)))
        if not self.server.keep_alive:
            self.send_header("Connection", "close")
        self.end_headers()
        self.wfile.write(content)

    def write(self, namespace, name, body):
        fake = self.server
        if self.command == "POST":
            body["metadata"]["namespace"] = namespace
            if key_of(body) in fake.objects:
                return 409
            fake.put(body)
            return 201
        if (found := deepcopy(fake.objects.get(("services", namespace, name)))) is None:
            return 404
        if self.command == "DELETE":
            if not body["preconditions"].items() <= found["metadata"].items():
                return 409
            fake.delete(found)
            return 200
        version = found["metadata"]["resourceVersion"]
        for step in body:
            _, section, field = step["path"].split("/")
            found[section][field] = step["value"]
        if found["metadata"]["resourceVersion"] != version:
            return 409
        fake.put(found)
        return 200

    def page(self, kind, namespace, query):
        now = f"{len(self.server.events)}:0"
        version, start = map(int, query.get("continue", now).split(":"))
        then = {
            key_of(event["object"]): event
            for event in self.server.events[:version]
            if event["type"] != "BOOKMARK" and concerns(event, kind, namespace)
        }
        items = [event["object"] for event in then.values() if event["type"] != "DELETED"]
        more = {"continue": f"{version}:{start + PAGE}"} if start + PAGE < len(items) else {}
        metadata = {"resourceVersion": str(version), **more}
        self.reply(200, {"metadata": metadata, "items": items[start : start + PAGE]})

    def watch(self, kind, namespace, query):
        fake, seen = self.server, int(query["resourceVersion"])
        generation, self.close_connection = fake.generation, True
        self.send_response(200)
        self.send_header("Transfer-Encoding", "chunked")
        self.end_headers()
        with fake.changed:
            is_too_old = seen < fake.compacted
            while fake.generation is not None and fake.changed.wait_for(
                lambda seen=seen: len(fake.events) > seen,
                60 if generation <= fake.silenced else int(query["timeoutSeconds"]),
            ):
                event, seen = fake.events[seen], seen + 1
                if generation <= fake.silenced:
                    continue
                if is_too_old or generation != fake.generation:
                    self.send({"type": "ERROR", "object": {"code": 410, "message": "too old"}})
                    break
                if event["type"] == "BOOKMARK" or concerns(event, kind, namespace):
                    self.send(event)
        self.wfile.write(b"0\r\n\r\n")

    def send(self, event):
        line = json.dumps(event).encode() + b"\n"
        for part in (line[:9], line[9:]):  # a chunk need not be a line
            self.wfile.write(b"%x\r\n%s\r\n" % (len(part), part))


def concerns(event, kind, namespace):
    key = key_of(event["object"])
    return key[0] == kind and namespace in {"", key[1]}
