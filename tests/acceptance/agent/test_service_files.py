"""The refusal of a change in place names the file that defines the service now."""

from support import processes


def test_the_refusal_follows_a_service_to_another_file(tmp_path):
    (folder := tmp_path / "services").mkdir()
    (file := folder / "first.hcl").write_text(
        'service { name = "web" id = "web-1" port = 1 connect { sidecar_service {} } }'
    )
    agent = processes.lictor(tmp_path, arguments=[f"-config-dir={folder}"])
    agent.start()
    try:
        for name in ("second.hcl", "third.hcl"):
            for service_id in ("web-1", "web-1-sidecar-proxy"):
                path = f"/v1/lictor/agent/service/{service_id}"
                refusal = agent.request("PUT", path, '{"AddTags": ["a"]}')
                assert (refusal.status, str(file) in refusal.text) == (409, True)
            file = file.rename(folder / name)
            assert agent.request("PUT", "/v1/agent/reload").status == 200
    finally:
        agent.kill()
