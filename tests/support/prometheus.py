"""A real Prometheus that scrapes agents, with the shipped alert rules."""

import json
import subprocess
from contextlib import contextmanager, suppress
from urllib.parse import quote

import yaml

from lictor.cli.demo.example_service import fetch
from support import processes, programs
from support.markdown import ROOT

RULES = ROOT / "docs" / "monitoring" / "alerts.yml"


@contextmanager
def scraping(directory, *agents, interval="1s"):
    """Run Prometheus; yield a function that gives the result of a query."""
    job = {
        "job_name": "consul",
        "metrics_path": "/v1/agent/metrics",
        "params": {"format": ["prometheus"]},
        "static_configs": [{"targets": [each.address for each in agents]}],
    }
    config = {
        "global": {"scrape_interval": interval, "evaluation_interval": interval},
        "rule_files": [str(RULES)],
        "scrape_configs": [job],
    }
    (directory / "prometheus.yml").write_text(yaml.safe_dump(config))
    address, program = f"127.0.0.1:{processes.free_port()}", programs.find("prometheus")
    command = [
        program,
        f"--config.file={directory}/prometheus.yml",
        f"--storage.tsdb.path={directory}/data",
        f"--web.listen-address={address}",
    ]

    def query(expression):
        url = f"http://{address}/api/v1/query?query={quote(expression)}"
        with suppress(OSError):  # it may not be up yet
            return json.loads(fetch(url, 10))["data"]["result"]
        return []

    with subprocess.Popen(command, env=programs.environment(program)) as server:
        try:
            yield query
        finally:
            server.kill()
