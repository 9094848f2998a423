"""The writes of ``bench.clusters`` on three servers, with a token under default deny."""

from __future__ import annotations

from bench import clusters, report
from bench.fleet_load.sides import Plan, figure, lines_of, running
from bench.report import Line

CONNECTIONS = 32
ROUNDS = 5
SECONDS = 4


def with_token(script: str, token: str) -> str:
    """A script for wrk whose requests carry ``token``."""
    return f'wrk.headers["X-Consul-Token"] = "{token}"\n{script}'


async def measure(plan: Plan) -> list[Line]:
    rounds, seconds = (1, 1) if plan.quick else (ROUNDS, SECONDS)
    with running(plan, servers=3) as sides:
        scripts, runs = {}, {name: [] for name in sides}
        for name, side in sides.items():
            scripts[name] = with_token(clusters.PUT, side.team_token("bench"))
            clusters.wrk(side.leader.url, scripts[name], connections=CONNECTIONS, seconds=1)
        for _ in range(rounds):
            for name, side in sides.items():
                url = side.leader.url
                done = clusters.wrk(url, scripts[name], connections=CONNECTIONS, seconds=seconds)
                runs[name].append(done)
                await side.settle()
    errors = {name: report.middle(each).errors for name, each in runs.items()}
    name = f"writes on three servers, history on, {CONNECTIONS} clients"
    rows = (
        figure(name, "", target=clusters.TARGET),
        figure("the same: p50", "s"),
        figure("the same: p99", "s"),
        figure("the same: errors", "count", at_most=0),
    )
    return lines_of(
        rows,
        {side: [(it.rate, it.p50, it.p99, errors[side]) for it in runs[side]] for side in runs},
    )
