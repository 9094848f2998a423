"""The mesh tour causes no failure for which a sidecar would eject an instance."""

from types import SimpleNamespace
from unittest.mock import Mock

from lictor.cli.demo.mesh_tour import MeshTour
from lictor.cli.demo.narrator import wait_for


def test_web_is_called_only_once_every_api_reaches_db(monkeypatch):
    failures_left = {"api-1": 0, "api-2": 2, "api-3": 1}
    instances = {"web": ["web-1"], "api": list(failures_left)}
    turns = ["api-1", "api-1", "api-2", "api-3", "api-1"]

    def respond(name):
        if name == "web-1":
            assert not any(failures_left.values())
            return f"hello from {turns.pop(0)}\nhello from db-1"
        if failures_left[name]:
            failures_left[name] -= 1
            return "cannot reach"
        return "hello from db-1"

    context = Mock(url=lambda one: one.identity, wait_for=wait_for)
    context.instances = lambda name: [SimpleNamespace(identity=it) for it in instances[name]]
    tour = MeshTour(context)
    monkeypatch.setattr(tour, "_ask", respond)
    tour.connect()
    assert not turns
