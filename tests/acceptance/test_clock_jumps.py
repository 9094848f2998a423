"""A real server and two sidecars under libfaketime, whose wall clock jumps ahead and back."""

from contextlib import ExitStack
from datetime import datetime
from pathlib import Path

import pytest
from support.polling import wait_for

from acceptance import processes, sidecars
from acceptance.beside import has_root

LIBRARY = next(Path("/usr/lib").glob("*/faketime/libfaketimeMT.so.1"), None)
pytestmark = [
    pytest.mark.acceptance,
    pytest.mark.soak,
    pytest.mark.skipif(LIBRARY is None, reason="libfaketime is not installed"),
]


@pytest.mark.parametrize("first", ["+0", "+4d"], ids=["leaves", "root"])
def test_the_mesh_works_within_seconds_of_each_jump(tmp_path, first):
    def set_clock(offset):
        (tmp_path / "next").write_text(offset)
        (tmp_path / "next").replace(tmp_path / "offset")

    set_clock(first)
    command = [
        "env", f"LD_PRELOAD={LIBRARY}", f"FAKETIME_TIMESTAMP_FILE={tmp_path / 'offset'}",
        "FAKETIME_NO_CACHE=1", "FAKETIME_DONT_FAKE_MONOTONIC=1", "FAKETIME_FORCE_MONOTONIC_FIX=0",
        *processes.lictor_command(),
    ]  # fmt: skip
    agent = processes.Agent("s", command, tmp_path, ["-hcl=connect { enabled = true }"])
    with ExitStack() as stack:
        stack.callback(agent.kill)
        agent.start()
        wait_for("a root", lambda: has_root(agent))
        local = processes.free_port()
        sidecars.register(agent, "db", stack.enter_context(sidecars.application()).port)
        sidecars.register(agent, "web", 1, upstreams={"db": local})
        proxies = [
            sidecars.Sidecar(agent, [f"-sidecar-for={name}"], tmp_path, command)
            for name in ("db", "web")
        ]
        for proxy in proxies:
            stack.callback(proxy.stop)
            proxy.start()

        def ends():
            found = (proxy.status()["Certificate"]["ValidBefore"] for proxy in proxies)
            return [datetime.fromisoformat(end).timestamp() for end in found]

        for offset in ("+4d", "+0")[first != "+0" :]:
            before = ends()
            set_clock(offset)
            wait_for(
                "new leaves",
                lambda before=before: all(
                    abs(new - old) > 86_400 for new, old in zip(ends(), before, strict=True)
                ),
                seconds=10,
            )
            wait_for("a connection", lambda: sidecars.outcome(local) == b"ping", seconds=10)
        assert "not valid yet" in agent.log()
