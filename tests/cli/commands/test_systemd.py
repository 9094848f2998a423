"""``lictor systemd``, and the exit codes that the units ask for."""

import pytest

from lictor.cli.commands.agent.systemd import planned_stop
from lictor.daemon.supervision.control import ControlSocket


@pytest.mark.parametrize(
    ("jobs", "expected"),
    [
        ("", None),
        ("7 lictor.service stop running\n8 web.service restart waiting", None),
        ("7   lictor.service  restart running", "restart"),
        ("7 shutdown.target start waiting\n8 poweroff.target start waiting", "poweroff"),
        ("7 shutdown.target start waiting\n8 reboot.target start waiting", "reboot"),
    ],
)
def test_the_jobs_give_the_reason_for_a_stop(jobs, expected):
    assert planned_stop(jobs, "lictor.service") == expected


def test_a_reload_fails_without_an_agent(lictor, monkeypatch, tmp_path):
    monkeypatch.setenv("LICTOR_CONTROL_SOCKET", str(tmp_path / "none"))
    assert lictor("systemd", "reload").code == 1


@pytest.mark.parametrize(
    "line",
    ["agent -dev -hcl=log_levle=1", "connect proxy -nope", "connect node-proxy x", "run -name=a"],
)
def test_a_permanent_error_has_its_own_code_only_on_request(lictor, monkeypatch, line):
    assert lictor(*line.split()).code == 1
    monkeypatch.setenv("LICTOR_EXIT_CODES", "detailed")
    assert lictor(*line.split()).code == 78


async def test_an_agent_does_not_take_the_control_socket_of_a_running_one(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)  # a socket's path must be short
    first, second = ControlSocket("socket"), ControlSocket("socket")
    await first.open(None)
    with pytest.raises(OSError, match="in use"):
        await second.open(None)
    first.close()
    await second.open(None)
    second.close()
