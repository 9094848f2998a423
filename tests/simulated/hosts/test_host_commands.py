"""``lictor host invite``, ``invitations``, ``withdraw``, ``list`` and ``ca``."""

import json
from functools import partial

import pytest
from structlog.testing import capture_logs
from support.managed import Managed, enrollment
from support.simulated_cli import SimulatedCLI
from support.simulated_cluster import simulated

from lictor import __version__
from lictor.cli.commands.host import invitations


@pytest.fixture
def cli(monkeypatch, capfd):
    with capture_logs():  # the agents would log to the command's stdout
        yield SimulatedCLI(monkeypatch, capfd)


def table(outcome, key):
    assert outcome.code == 0, outcome.text
    head, *rows = (line.split() for line in outcome.text.splitlines())
    found = (dict(zip(head, row, strict=True)) for row in rows if len(row) == len(head))
    return {row[key]: row for row in found}


@simulated()
async def test_invitations_are_shown_with_their_state(cluster, cli, tmp_path, monkeypatch):
    site = await Managed(cluster, tmp_path).form()
    host = partial(cli, cluster, "host", token=site.token)
    monkeypatch.setattr(
        invitations, "time", lambda: cluster.world.host("s0").runtime.clock.wall() + 9
    )
    for name, flags in (("db", []), ("web-1", ["-name-prefix=web-", "-max-hosts=1"])):
        made = json.loads((await host("invite", "-format=json", *flags)).text)
        await cluster.apply(enrollment(made["Secret"], name))
    await host("invite", "-name=late", "-ttl=1s")
    (file := tmp_path / "invitation").write_text((await host("invite")).text.splitlines()[0])
    states = {name: row["State"] for name, row in table(await host("invitations"), "Name").items()}
    assert states == {"db": "used", "web-*": "full", "late": "expired", "*": "open"}

    assert (await host("withdraw", f"@{file}")).code == 0
    assert (await host("withdraw", made["ID"])).code == 0
    for wrong in (made["ID"], "", made["Secret"][:-3]):
        failed = await host("withdraw", wrong)
        assert (failed.code, made["Secret"][:40] in failed.text) == (1, False)
    assert len(json.loads((await host("invitations", "-format=json")).text)) == 2


@simulated()
async def test_the_list_has_the_status_from_each_datacenter_that_answers(cluster, cli, tmp_path):
    site = await Managed(cluster, tmp_path).form(secondary=["t0"])
    await site.until_confirmed()
    host = partial(cli, cluster, "host", token=site.token)
    assert (await host("ca")).text.encode() == site.folders.files["ca.pem"]
    listed = json.loads((await host("list", "-format=json")).text)
    assert [(it["Status"], it["Generation"]) for it in listed] == [("alive", 1)] * 2
    assert [it["Release"] for it in listed] == [__version__] * 2
    cluster.crash("t0")
    rows = table(await host("list"), "Name")
    assert (rows["s0"]["Credentials"], rows["t0"]["Status"]) == ("current", "unknown")
