"""Services with an ID that no path can hold."""

import json
from urllib.parse import quote

from support.simulated_acl import READER, ROOT, grant, with_acls
from support.simulated_cli import SimulatedCLI

IDS = ("probe_https://shop.example", "/a", "..", "a/../web", "web\r", "a\xa0b", "a\u2028;b&c+%41")


@with_acls(1)
async def test_every_service_can_be_updated_and_deregistered(cluster, monkeypatch, capfd):
    lictor = SimulatedCLI(monkeypatch, capfd)
    await grant(cluster, READER, 'service_prefix "" { policy = "read" }')

    async def services(verb, id_, *more, token=ROOT):
        return await lictor(cluster, "services", verb, f"-id={id_}", *more, token=token)

    assert "path" not in (await services("register", "web", "-name=web")).text
    for id_ in IDS:
        code, text = await services("register", id_, "-name=probe")
        assert (code, "path" in text) == (0, True), text
        body = json.dumps({"Name": id_, "ServiceID": id_, "TTL": "1m"}).encode()
        await cluster.request("s0", "PUT", "/v1/agent/check/register", body, token=ROOT)
        target = f"/v1/agent/check/pass/(rest)?path-rest={quote(id_)}"
        assert (await cluster.request("s0", "PUT", target, token=ROOT))[0] == 200
        assert (await lictor(cluster, "maint", "-enable", f"-service={id_}", token=ROOT)).code == 0
        assert (await services("deregister", id_, token=READER)).code == 1
        assert (await services("deregister", id_)).code == 0
        listed = await cluster.request("s0", "GET", "/v1/agent/services", token=ROOT)
        assert list(json.loads(listed[1])) == ["web"]
    code, text = await services("deregister", "web\r")
    assert (code, "U+000D" in text) == (1, True)
