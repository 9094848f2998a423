"""The demo's services are there, can be broken over HTTP, and end with their block."""

from __future__ import annotations

import gc
import urllib.error
import urllib.request

import pytest

from lictor.cli.demo.cluster import is_free
from lictor.cli.demo.example_service import SLOW, ExampleService, Sidecar, serving


def status(port: int, path: str, *, post: bool = False) -> int:
    request = urllib.request.Request(
        f"http://127.0.0.1:{port}{path}", method="POST" if post else "GET"
    )
    try:
        with urllib.request.urlopen(request, timeout=5) as answer:
            return answer.status
    except urllib.error.HTTPError as error:
        error.close()
        return error.code


@pytest.mark.slow
def test_an_example_service_changes_its_health_over_http():
    with serving(ExampleService("web", "web-1")) as service:
        assert status(service.port, "/") == 200
        assert status(service.port, "/health") == 200
        assert status(service.port, "/break", post=True) == 200
        assert status(service.port, "/health") == 503
        assert status(service.port, "/mend", post=True) == 200
        assert status(service.port, "/health") == 200
        assert status(service.port, "/other", post=True) == 404
        assert service.definition()["Port"] == service.port
        port = service.port
    assert is_free(port)


def test_a_client_disconnect_is_not_logged(capsys):
    with serving(ExampleService("web", "web-1")) as service:
        for error, expected in ((BrokenPipeError(), False), (ValueError("a bug"), True)):
            try:
                raise error
            except OSError, ValueError:
                service.handle_error(None, ("127.0.0.1", 1))
            assert ("a bug" in capsys.readouterr().err) is expected


def test_a_response_includes_the_upstream_response(monkeypatch):
    monkeypatch.setenv("http_proxy", "http://127.0.0.1:1")  # for the rest of the world
    monkeypatch.setattr("urllib.request._opener", None)  # which remembers what was set before
    with (
        serving(ExampleService("db", "db-1")) as db,
        serving(ExampleService("api", "api-1", upstream=f"http://127.0.0.1:{db.port}/")) as api,
    ):
        assert api.respond() == (200, "hello from api-1\nhello from db-1")


def test_an_unreachable_upstream_is_reported():
    with ExampleService("db", "db-1") as gone:
        url = f"http://127.0.0.1:{gone.port}/"
    with ExampleService("api", "api-1", upstream=url) as api:
        code, reply = api.respond()
    assert code == 502
    assert reply.startswith("hello from api-1, cannot reach http://127.0.0.1:")


def test_a_slowed_service_holds_its_answers_back(monkeypatch):
    slept = []
    monkeypatch.setattr("lictor.cli.demo.example_service.time.sleep", slept.append)
    with serving(ExampleService("web", "web-1")) as service:
        for path in ("/slow", "/fast"):
            assert status(service.port, path, post=True) == 200
            assert status(service.port, "/") == 200
    assert slept == [SLOW, 0.0]


def test_a_sidecar_is_registered_with_its_service():
    with ExampleService("web", "web-1") as web:
        body = web.definition("10.0.0.7", Sidecar(port=21000, upstream="api", upstream_port=9191))
        alone = web.definition("10.0.0.7")
    sidecar = body["Connect"]["SidecarService"]
    assert (sidecar["Address"], sidecar["Port"]) == ("10.0.0.7", 21000)
    assert sidecar["Proxy"] == {
        "LocalServiceAddress": "10.0.0.7",
        "Upstreams": [{"DestinationName": "api", "LocalBindPort": 9191}],
    }
    assert "Connect" not in alone


def test_a_failing_upstream_is_reported_and_its_connection_closed(recwarn):
    with serving(ExampleService("db", "db-1")) as db:
        assert status(db.port, "/break", post=True) == 200
        upstream = f"http://127.0.0.1:{db.port}/health"
        with serving(ExampleService("web", "web-1", upstream=upstream)) as web:
            assert status(web.port, "/") == 502
    gc.collect()
    assert not recwarn
