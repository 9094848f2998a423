"""A real Prometheus with the shipped rules alerts on faults of real agents.

The rules wait for minutes before they fire. The soak waits too, and the short form accepts an alert
that is pending.
"""

import json
from contextlib import ExitStack
from datetime import UTC, datetime, timedelta

import pytest
import trustme
from support import processes
from support.polling import wait_for
from support.prometheus import scraping
from support.soak import SOAK

ROOT = "8f2c0b1e-5a5e-4d0c-9d57-2f0f6c1f7a11"
ACL = {"enabled": True, "default_policy": "allow"}
WAIT = 1200 if SOAK else 240

EXPECTED = {
    ("LictorBackupFailing", ""),
    ("LictorBackupOverdue", ""),
    ("LictorCredentialExpiring", "cert_file"),
    ("LictorDoctorWarning", "agent-certificate-expiring"),
    ("LictorDoctorError", "agent-not-syncing"),
}


def write_certificate(directory, *, days):
    issued = trustme.CA().issue_cert("a", not_after=datetime.now(UTC) + timedelta(days=days))
    issued.cert_chain_pems[0].write_to_path(directory / "cert.pem")
    issued.private_key_pem.write_to_path(directory / "key.pem")
    return {"cert_file": str(directory / "cert.pem"), "key_file": str(directory / "key.pem")}


def start(stack, directory, *, is_server, **settings):
    directory.mkdir()
    (directory / "agent.json").write_text(json.dumps(settings))
    arguments = [processes.METRICS, f"-config-file={directory}/agent.json"]
    agent = processes.lictor(directory, name=directory.name, arguments=arguments)
    agent.is_server = is_server
    stack.callback(agent.kill)
    agent.start()
    return agent


def alerts(query, states):
    found = (each["metric"] for each in query(f'ALERTS{{alertstate=~"{states}"}}'))
    return {(it["alertname"], it.get("code", it.get("credential", ""))) for it in found}


@pytest.mark.slow
@pytest.mark.needs_prometheus
@pytest.mark.timeout(3 * WAIT)
def test_alerts_for_a_failing_backup_an_unsynced_agent_and_an_expiring_certificate(tmp_path):
    backups = tmp_path / "backups"
    backups.write_text("a file, where the directory should be")
    with ExitStack() as stack:
        server = start(
            stack,
            tmp_path / "server",
            is_server=True,
            acl=ACL | {"tokens": {"initial_management": ROOT}},
            tls={"https": write_certificate(tmp_path, days=2)},
            snapshot_agent={
                "snapshot": {"interval": "5s"},
                "local_storage": {"path": str(backups)},
            },
        )
        client = start(
            stack,
            tmp_path / "client",
            is_server=False,
            acl=ACL | {"tokens": {"agent": "00000000-1111-2222-3333-444444444444"}},
            retry_join=[f"127.0.0.1:{server.ports.serf_lan}"],
            service={"name": "web", "token": "00000000-1111-2222-3333-555555555555"},
        )
        query = stack.enter_context(scraping(tmp_path, server, client, interval="3s"))
        states = "firing" if SOAK else "pending|firing"
        wait_for("the alerts", lambda: alerts(query, states) >= EXPECTED, seconds=WAIT, interval=2)
        if not SOAK:
            return

        backups.unlink()
        write_certificate(tmp_path, days=300)
        for path, body in (("token/agent", {"Token": ROOT}), ("service/register", {"Name": "web"})):
            response = client.request(
                "PUT", f"/v1/agent/{path}", json.dumps(body), {"X-Consul-Token": ROOT}
            )
            assert response.status == 200

        def have_ended():
            left = alerts(query, "pending|firing")  # a busy machine adds alerts of its own
            return ("LictorNoFailureTolerance", "") in left and left.isdisjoint(EXPECTED)

        wait_for("the end of the alerts", have_ended, seconds=WAIT, interval=2)
