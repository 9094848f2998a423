"""Each kind of process by each of its credentials, on a reference site of its own.

All kinds go through the steps of one credential together, and a failure names its kinds.
"""

import threading
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager

import pytest
from support.polling import attempts, wait_for
from support.site.processes import ProcessSite

from acceptance.rotation.holders import GRACE, KINDS, Destination, start_caller, within
from acceptance.rotation.hosts import AGENT, WORKLOADS, Hosts

pytestmark = [pytest.mark.alone, pytest.mark.needs_envoy, pytest.mark.timeout(600)]

DENY_WITHIN = 20.0
"""Seconds; fewer than the 30 after which a cached token would expire anyway."""
FOLLOWED_WITHIN = 3.0
"""Seconds after which every process has loaded a new TLS file, as the manual states."""


@pytest.fixture(scope="module")
def table(tmp_path_factory):
    site = ProcessSite(tmp_path_factory.mktemp("rotation"), managed=False, workloads=False)
    hosts = Hosts(site, ExitStack())
    hosts.configure()
    with site, hosts.stack:
        holders = [kind(hosts) for kind in KINDS]
        site.run(site.start(WORKLOADS))
        for holder in holders:
            holder.start()
        start_caller(hosts, [each for each in holders if isinstance(each, Destination)])
        yield hosts, {holder.name: holder for holder in holders}


def require_of_each(what, holders, holds):
    with ThreadPoolExecutor(len(holders)) as threads:
        failed = [it for it, ok in zip(holders, threads.map(holds, holders), strict=True) if not ok]
    for holder in failed:
        if holder.log_path.exists():
            print(f"--- {holder.name}", *holder.log_path.read_text().splitlines()[-20:], sep="\n")
    assert not [holder.name for holder in failed], what


def comes_to_work(holder):
    def works():
        holder.resume()
        return all(holder.works(3) for _ in range(2))

    return within(90, works)


def stops_within(seconds, holder):
    """Whether work that began in time has failed, and later work fails too."""
    return within(seconds, lambda: not holder.works(2)) and not holder.works(2)


def obeys_a_deny(holder):
    holder.set_allowed(False)
    has_stopped = stops_within(DENY_WITHIN, holder)
    holder.set_allowed(True)
    return has_stopped


def fails_closed(holder):
    return stops_within(GRACE + 60, holder) and within(20, lambda: not holder.is_ready())


@contextmanager
def without_a_failure(holders):
    """Keep every holder busy during the block, and until it has worked for a while afterwards."""
    done, outcomes = threading.Event(), {holder: Counter() for holder in holders}

    def work(holder):
        for _ in attempts("the end of the traffic", seconds=300, interval=holder.interval):
            outcomes[holder][holder.works(30)] += 1
            if done.is_set():
                return

    def progress():
        began = time.monotonic()
        wait_for("time to follow the files", lambda: time.monotonic() > began + FOLLOWED_WITHIN)
        before = {it: outcomes[it].total() for it in holders}  # a starved process needs longer
        wait_for(
            "work", lambda: all(outcomes[it].total() > before[it] + 1 for it in holders), seconds=90
        )

    with ThreadPoolExecutor(len(holders)) as threads:
        workers = [threads.submit(work, holder) for holder in holders]
        try:
            yield progress
        finally:
            done.set()
        for worker in workers:
            worker.result()
    print({holder.name: dict(counts) for holder, counts in outcomes.items()})
    require_of_each("a rotation fails nothing", holders, lambda it: not outcomes[it][False])


def rotate(credential, hosts, holders, after_each_step=lambda: None):
    if credential in hosts.trusts:
        subjects, steps = hosts.trusts[credential], ["add_ca", "reissue", "remove_old_cas"]
    else:
        subjects, steps = holders, [f"rotate_{credential}"]
    for step in steps:
        for subject in subjects:
            getattr(subject, step)()
        after_each_step()


def revoke(credential, hosts, holders):
    if credential == "certificate":
        for trust in hosts.trusts[credential]:
            trust.revoke()
    elif credential == "CA":
        hosts.distrust_servers()
        time.sleep(FOLLOWED_WITHIN)  # or a process may reconnect with the CA that it still has
        # An open connection still brings every deny. The next handshake is what fails.
        hosts.site.kill(AGENT)
        hosts.site.run(hosts.site.launch(AGENT))  # it reaches no server
        hosts.site.run(hosts.site.restart(WORKLOADS))
    else:
        for holder in holders:
            getattr(holder, f"revoke_{credential}")()


@pytest.mark.parametrize("credential", ["token", "certificate", "CA", "kubeconfig"])
def test_a_rotation_costs_nothing_and_a_revocation_ends_the_work(table, credential):
    hosts, by_name = table
    sync = by_name["sync"]
    holders = [sync] if credential == "kubeconfig" else list(by_name.values())
    require_of_each("it works at first", holders, comes_to_work)

    sessions = sync.sessions()
    with without_a_failure(holders) as progress:
        rotate(credential, hosts, holders, progress)
    assert sync.sessions() == sessions
    require_of_each("a deny takes effect", holders, obeys_a_deny)
    require_of_each("it works when it is allowed again", holders, comes_to_work)

    revoke(credential, hosts, holders)
    try:
        require_of_each("it fails closed", holders, fails_closed)
    finally:
        rotate(credential, hosts, holders)
    require_of_each("it recovers with a new credential", holders, comes_to_work)
