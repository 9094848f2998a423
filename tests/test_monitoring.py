"""The Grafana dashboard and the alert rules use metrics that exist, and the alerts fire."""

from __future__ import annotations

import json
import re
import subprocess

import pytest
import yaml
from docgen.metrics import declared
from support import programs
from support.markdown import ROOT

from lictor.registry.doctor.checks import CHECKS

FOLDER = ROOT / "docs" / "monitoring"
SELECTOR = re.compile(r"(lictor_\w+)(?:\{([^}]*)\})?")
ADDED_BY_PROMETHEUS = {"job", "instance"}


def expressions():
    for group in yaml.safe_load((FOLDER / "alerts.yml").read_text())["groups"]:
        for rule in group["rules"]:
            yield pytest.param(rule["expr"], rule["annotations"]["summary"], id=rule["alert"])
    for panel in json.loads((FOLDER / "grafana.json").read_text())["panels"]:
        for target in panel.get("targets", ()):
            yield pytest.param(target["expr"], target["legendFormat"], id=panel["title"])


@pytest.fixture(scope="module")
def labels():
    """The labels of every series name."""
    found = {}
    for metric in declared():
        if metric.kind == "histogram":
            found[f"{metric.name}_bucket"] = {*metric.labels, "le", *ADDED_BY_PROMETHEUS}
        else:
            found[metric.name] = {*metric.labels, *ADDED_BY_PROMETHEUS}
    return found


@pytest.mark.parametrize(("expression", "template"), list(expressions()))
def test_metrics_and_labels_exist(labels, expression, template):
    selectors = SELECTOR.findall(expression)
    assert selectors
    for name, matchers in selectors:
        assert set(re.findall(r"(\w+)[=!]", matchers)) <= labels[name]
    grouped = ",".join(re.findall(r"\b(?:by|on) \(([^)]*)\)", expression))
    shown = re.findall(r"\{\{ ?(?:\$labels\.)?(\w+)", template)
    assert {*re.findall(r"\w+", grouped), *shown} <= labels[selectors[0][0]]


def state(instance, name):
    labels = f'job="dc2", instance="{instance}", stream="mesh", state="{name}"'
    return f"lictor_replication_state{{{labels}}}"


def wan(instance):
    labels = f'job="dc2", instance="{instance}", remote_datacenter="dc1", status="alive"'
    return f"lictor_membership_wan_servers{{{labels}}}"


FAILURES = 'lictor_replication_failures_total{job="dc2", stream="mesh"}'
INTERMEDIATE = 'lictor_connect_intermediate_lifetime_seconds{job="dc2"}'
LEADS = 'lictor_raft_is_leader{{job="{}", instance="{}"}}'.format
UP = 'up{{job="{}", instance="{}"}}'.format
REJECTING = 'lictor_xds_rejecting_streams{job="dc1", instance="c"}'
LEAF = 'lictor_connect_leaf_lifetime_seconds{job="dc1", instance="c"}'
STATE = 'lictor_registry_state_bytes{{job="dc1", instance="a", category="{}"}}'.format
QUOTA = 'lictor_registry_state_quota_bytes{job="dc1", instance="a"}'
REFUSALS = 'lictor_registry_quota_refusals_total{job="dc1", instance="a"}'
FINDINGS = 'lictor_doctor_findings{{job="dc1", instance="{}", code="{}", severity="{}"}}'.format
RUNS = 'lictor_doctor_runs_total{{job="dc1", instance="a", outcome="{}"}}'.format
CREDENTIAL = 'lictor_agent_credential_{}_seconds{{instance="a", credential="cert_file"}}'.format
SAVED = 'lictor_snapshot_last_success_timestamp_seconds{{job="dc1", instance="{}"}}'.format
SCHEDULE = {'lictor_snapshot_interval_seconds{job="dc1", instance="a"}': "900x70"}
BACKUP_FAILURES = 'lictor_snapshot_failures_total{job="dc1", instance="a"}'
FREE = 'lictor_agent_disk_free_bytes{job="dc1", instance="a"}'
CALLS = 'lictor_mesh_route_{}_total{{source="web", destination="api"}}'.format

HISTORIES = {
    "few calls fail": (None, {CALLS("requests"): "0+100x70", CALLS("failures"): "0+1x70"}),
    "half of the calls fail": (
        "LictorUpstreamFailing",
        {CALLS("requests"): "0+100x70", CALLS("failures"): "0x60 50+50x9"},
    ),
    "a finding of three minutes": (None, {FINDINGS("a", "x", "error"): "_x65 1 1 1 1 stale"}),
    "a finding of one run": (
        None,
        {FINDINGS("a", "x", "error"): "_x67 1 stale", RUNS("ok"): "0+1x70"},
    ),
    "a finding has ended": (None, {FINDINGS("a", "x", "error"): "1x65 stale"}),
    "a finding under two leaders": (
        "LictorDoctorError",
        {FINDINGS("a", "x", "error"): "1x66 stale", FINDINGS("b", "x", "error"): "_x69 1 1"},
    ),
    "the doctor fails": ("LictorDoctorFailing", {RUNS("failed"): "0+1x70"}),
    "a short certificate is renewed": (
        None,
        {CREDENTIAL("lifetime"): "3600-60x40 3600-60x29", CREDENTIAL("warning"): "600x70"},
    ),
    "a certificate expires soon": (
        "LictorCredentialExpiring",
        {CREDENTIAL("lifetime"): "900000-60x70", CREDENTIAL("warning"): "2592000x70"},
    ),
    "a token has expired": (
        "LictorCredentialAlmostExpired",
        {CREDENTIAL("lifetime"): "4080-60x70", CREDENTIAL("warning"): "60x70"},
    ),
    "another server has saved the backup": (
        None,
        SCHEDULE | {SAVED("a"): "0x70", SAVED("b"): "0+60x70", BACKUP_FAILURES: "0x65 1x4"},
    ),
    "backups have stopped": ("LictorBackupOverdue", SCHEDULE | {SAVED("a"): "0x14 900x55"}),
    "no backup has succeeded": ("LictorBackupOverdue", SCHEDULE | {SAVED("a"): "0x70"}),
    "backups fail": ("LictorBackupFailing", {BACKUP_FAILURES: "0x64 1+1x5"}),
    "the disk has room": (None, {FREE: "9000000000-1000x70"}),
    "the disk fills": ("LictorDiskFilling", {FREE: "9000000000-10000000x70"}),
    "the disk is almost full": ("LictorDiskAlmostFull", {FREE: "100000000x70"}),
    "the state has room": (None, {STATE("keys"): "70x70", QUOTA: "100x70", REFUSALS: "3x70"}),
    "there is no quota": (None, {STATE("keys"): "70x70", QUOTA: "0x70"}),
    "the state is almost full": (
        "LictorStateNearQuota",
        {STATE("keys"): "70x70", STATE("catalog"): "15x70", QUOTA: "100x70"},
    ),
    "the quota refuses writes": ("LictorQuotaRefusesWrites", {REFUSALS: "0x65 4x5"}),
    "one server is down": (
        None,
        {LEADS("dc1", "a"): "0x60 stale", UP("dc1", "a"): "1x60 0x9", LEADS("dc1", "b"): "1x70"},
    ),
    "no leader": ("LictorNoLeader", {LEADS("dc1", "a"): "1x60 stale", LEADS("dc1", "b"): "0x70"}),
    "every server is down": (
        "LictorServersDown",
        {LEADS("dc1", "a"): "1x65 stale", LEADS("dc1", "b"): "0x65 stale"}
        | {UP("dc1", "a"): "1x65 0x4", UP("dc1", "b"): "1x65 0x4", UP("dc1", "client"): "1x70"},
    ),
    "the servers of one datacenter are down": (
        "LictorServersDown",
        {LEADS("dc1", "a"): "1x70", LEADS("dc2", "b"): "1x10 stale"},
    ),
    "no server was ever scraped": ("LictorNoServerScraped", {UP("dc1", "a"): "0x70"}),
    "a rejection was corrected": (None, {REJECTING: "0x50 1x10 0x8", LEAF: "3600-40x70"}),
    "a rejection lasts": ("LictorProxyRejectsConfiguration", {REJECTING: "0 1x69"}),
    "a leaf is not renewed": ("LictorAgentLeafNotRenewed", {LEAF: "4400-60x70"}),
    "healthy": (
        None,
        {state("a", "replicating"): "1x70", state("a", "failing"): "0x70", wan("a"): "3x70"}
        | {FAILURES: "0x65 1x5", INTERMEDIATE: "16000000x70"},
    ),
    "a short failure": (None, {state("a", "failing"): "0x69 1"}),
    "one server is cut off": (None, {wan("a"): "0x70", wan("b"): "3x70"}),
    "failing under two leaders": (
        "LictorReplicationFailing",
        {state("a", "failing"): "0x67 1 stale", state("b", "starting"): "_x69 1 0"}
        | {state("b", "failing"): "_x70 1"},
    ),
    "halted": ("LictorReplicationHalted", {state("a", "halted"): "0x69 1"}),
    "not federated": ("LictorDatacenterNotFederated", {state("a", "not-federated"): "1x70"}),
    "flapping": ("LictorReplicationFlapping", {FAILURES: "0+1x70"}),
    "failed": ("LictorDatacenterFailed", {wan("a"): "3x65 0x5", wan("b"): "3x65 0x5"}),
    "not renewed": ("LictorIntermediateExpiring", {INTERMEDIATE: "2000000-60x70"}),
}
"""The alert that fires after 70 minutes, and the series, with a sample each minute."""


@pytest.mark.acceptance
@pytest.mark.needs_promtool
def test_each_fault_fires_its_alert_and_no_other(tmp_path):
    def case(name, alert, series):
        firing = [{"labels": f'{{alertname="{alert}"}}', "value": 1}] if alert else []
        query = 'count by (alertname) (ALERTS{alertstate="firing"})'
        return {
            "name": name,
            "interval": "1m",
            "input_series": [{"series": it, "values": values} for it, values in series.items()],
            "promql_expr_test": [{"expr": query, "eval_time": "70m", "exp_samples": firing}],
        }

    cases = [case(name, *history) for name, history in HISTORIES.items()]
    run_promtool(tmp_path, cases)


@pytest.mark.acceptance
@pytest.mark.needs_promtool
@pytest.mark.parametrize(("found", "alerted"), [("error", "critical"), ("warning", "warning")])
def test_every_code_of_the_doctor_fires_an_alert(tmp_path, found, alerted):
    codes = [code for group in CHECKS.values() for code in group]
    series = [{"series": FINDINGS("a", code, found), "values": "1x20"} for code in codes]
    query = f'count by (code) (ALERTS{{alertstate="firing", severity="{alerted}"}})'
    firing = [{"labels": f'{{code="{code}"}}', "value": 1} for code in codes]
    expected = {"expr": query, "eval_time": "20m", "exp_samples": firing}
    run_promtool(
        tmp_path, [{"interval": "1m", "input_series": series, "promql_expr_test": [expected]}]
    )


def run_promtool(directory, cases):
    file = directory / "alerts_test.yml"
    file.write_text(yaml.safe_dump({"rule_files": [str(FOLDER / "alerts.yml")], "tests": cases}))
    command = [programs.find("promtool"), "test", "rules", file]
    done = subprocess.run(command, capture_output=True, text=True, timeout=60, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
