"""Who may read the entries of API gateways."""

import json

import trustme
from support.simulated_acl import READER, WRITER, play, policy, token


def test_a_private_key_needs_mesh_read():
    issued = trustme.CA().issue_cert("a.test")
    entry = {"Kind": "inline-certificate", "Name": "a"}
    entry["Certificate"] = issued.cert_chain_pems[0].bytes().decode()
    entry["PrivateKey"] = issued.private_key_pem.bytes().decode()

    async def story(cluster, _):
        async def put(secret):
            body = json.dumps(entry).encode()
            return (await cluster.request_as(secret, "c", "PUT", "/v1/config", body))[0]

        reads, writes = READER[:-1] + "1", READER[:-1] + "2"
        for secret, access in ((reads, "read"), (writes, "write")):
            await cluster.change(policy(secret, f'mesh = "{access}"'))
            await cluster.change(token(secret, secret))
        assert [await put(each) for each in (WRITER, reads, writes)] == [403, 403, 200]
        for path in ("inline-certificate/a", "inline-certificate", ""):
            for secret in (reads, WRITER):
                _, body = await cluster.request_as(secret, "c", "GET", f"/v1/config/{path}")
                assert (b"PRIVATE KEY" in body) == (secret == reads)

    play(story, size=1)
