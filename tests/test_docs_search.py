"""The first hit of the manual's search is the answer to a common error message."""

import subprocess
import sys

import pytest
from support.markdown import ROOT

from lictor import phrases
from lictor.connect.proxy.http.exchange import NO_UPSTREAM
from lictor.connect.proxy.http.inbound import DENIED

pytestmark = [pytest.mark.acceptance, pytest.mark.needs_mkdocs, pytest.mark.needs_npm]

GUIDE = "guides/troubleshooting/"
ANSWERS = {
    phrases.NO_LEADER: f"{GUIDE}#no-cluster-leader",
    phrases.NO_SERVERS: f"{GUIDE}#no-known-consul-servers",
    "connection refused": f"{GUIDE}#connection-refused",
    "address already in use": f"{GUIDE}#address-already-in-use",
    phrases.ACL_NOT_FOUND: f"{GUIDE}#acl-not-found",
    phrases.PERMISSION_DENIED: f"{GUIDE}#permission-denied",
    "Too many connections": f"{GUIDE}#too-many-connections",
    phrases.NO_PATH: f"{GUIDE}#no-path-to-datacenter",
    DENIED: f"{GUIDE}#rbac-access-denied",
    NO_UPSTREAM: f"{GUIDE}#no-healthy-upstream",
    "add a server": "guides/hosts/#add-or-replace-a-server",
}


def test_a_common_message_finds_its_answer_first(tmp_path):
    build = [sys.executable, "-P", "-m", "mkdocs", "build", "--quiet", "--site-dir", tmp_path]
    subprocess.run(build, cwd=ROOT, check=True, timeout=240)
    search = ["node", ROOT / "tests/docgen/first_hits.js", tmp_path, *ANSWERS]
    hits = subprocess.check_output(search, text=True, timeout=60).splitlines()
    assert dict(zip(ANSWERS, hits, strict=True)) == ANSWERS
