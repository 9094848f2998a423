"""A namespace of a story, its pods, and calls from those pods."""

from __future__ import annotations

import json
from collections.abc import Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from functools import partial
from typing import Any, NamedTuple

from containers.comparison import PROBE, Call
from containers.shell import CommandFailed, run
from containers.story import expect

from kube import in_pods
from kube.manifests import Manifest, as_list, named
from kube.node import Node
from kube.story import Story, is_ready

RESTRICTED = {"pod-security.kubernetes.io/enforce": "restricted"}
PRIVILEGED = {"pod-security.kubernetes.io/enforce": "privileged"}
MESHED = {"lictor.mesh": "tcp"}


class Pod(NamedTuple):
    name: str
    address: str
    node: Node
    manifest: Any

    @property
    def restarts(self) -> int:
        return sum(it["restartCount"] for it in self.manifest["status"]["containerStatuses"])

    @property
    def init_containers(self) -> list[str]:
        return [it["name"] for it in self.manifest["spec"].get("initContainers", ())]


class Result(NamedTuple):
    """One call, as :func:`containers.probe.ask` reports it."""

    caller: str
    began: float
    call: list[Any]
    answer: Any

    @property
    def is_answered(self) -> bool:
        return isinstance(self.answer, dict)


class Namespace:
    """A namespace by its name. It may be there from an earlier step, or not yet."""

    def __init__(self, story: Story, name: str) -> None:
        self.story, self.name = story, name
        self.kubectl = partial(story.kubectl, namespace=name)

    def create(self, labels: Mapping[str, str]) -> None:
        """Make the namespace, or change its labels."""
        manifest = named("v1", "Namespace", self.name)
        manifest["metadata"]["labels"] = labels
        self.apply(manifest)
        self.kubectl("wait", "--for=create", "serviceaccount/default")

    def apply(self, *manifests: Manifest) -> None:
        self.kubectl("apply", "--filename=-", stdin=as_list(manifests))

    def try_out(self, *manifests: Manifest) -> str:
        """Let the API server and its webhooks judge ``manifests``, and store nothing."""
        return self.kubectl("apply", "--dry-run=server", "--filename=-", stdin=as_list(manifests))

    def refuses(self, manifest: Manifest) -> bool:
        """Whether a webhook, the lack of one, or an admission policy keeps ``manifest`` out."""
        try:
            self.try_out(manifest)
        except CommandFailed as failure:
            if not any(it in str(failure) for it in ("webhook", "ValidatingAdmissionPolicy")):
                raise
            return True
        return False

    def start(self, *manifests: Manifest) -> None:
        self.apply(*manifests)
        self.wait()

    def remove(self, *manifests: Manifest) -> None:
        self.kubectl("delete", "--wait=false", "--filename=-", stdin=as_list(manifests))

    def wait(self, *, until_gone: bool = False) -> None:
        """Wait until all workloads have rolled out, and all pods are ready or have finished.

        With ``until_gone``, also wait for the end of the pods that are stopping.
        """

        def pending() -> list[str]:
            listed = self.story.get("deployments,statefulsets,pods", namespace=self.name)["items"]
            return [
                it["metadata"]["name"]
                for it in listed
                if (until_gone if "deletionTimestamp" in it["metadata"] else not _is_settled(it))
            ]

        self.story.until(f"the pods of {self.name}", pending, lambda it: not it)

    def pods(self, prefix: str = "") -> list[Pod]:
        """The placed pods that are not stopping, in the order of their names."""
        return [
            Pod(name, it["status"].get("podIP", ""), Node(it["spec"]["nodeName"]), it)
            for it in self.story.get("pods", namespace=self.name)["items"]
            if (name := it["metadata"]["name"]).startswith(prefix)
            and "deletionTimestamp" not in it["metadata"]
            and "nodeName" in it["spec"]
        ]

    def pod(self, prefix: str, on: Node | None = None) -> Pod:
        return next(it for it in self.pods(prefix) if on in (None, it.node))

    def execute(self, pod: str, *words: str, stdin: str = "", seconds: float = 120) -> str:
        command = "kubectl", f"--namespace={self.name}", "exec", "-i", "--quiet", pod, "--"
        return run(*command, *words, stdin=stdin, seconds=seconds)

    def ask(self, pod: str, calls: Sequence[Call]) -> list[Any]:
        return json.loads(self.execute(pod, *PROBE, "ask", stdin=json.dumps(calls)))

    def answered(self, pod: str, calls: Sequence[Call]) -> list[bool]:
        return [isinstance(it, dict) for it in self.ask(pod, calls)]

    def until_answered(self, pod: str, calls: Sequence[Call], seconds: float = 60) -> None:
        self.story.until(
            f"answers to {pod}",
            partial(self.ask, pod, calls),
            lambda answers: all(isinstance(it, dict) for it in answers),
            seconds=seconds,
        )

    @contextmanager
    def calling(self, pod: str, calls: Sequence[Call]) -> Iterator[list[Result]]:
        """Repeat ``calls`` during the block. The list has the results afterwards."""
        results: list[Result] = []
        started = "for _ in $(seq 600); do test -e /tmp/calling && exit; sleep 0.1; done; false"
        with ThreadPoolExecutor(1) as pool:
            steady = in_pods.command("steady", json.dumps(calls))
            output = pool.submit(self.execute, pod, *steady, seconds=660)
            try:
                self.execute(pod, "sh", "-c", started)
                yield results
            finally:
                self.execute(pod, "touch", "/tmp/stop")
        results += (Result(pod, *row) for row in json.loads(output.result()))


def expect_no_failure(story: Story, results: Sequence[Result]) -> None:
    failed = [it for it in results if not it.is_answered]
    story.steps.note(f"{len(results)} calls, {len(failed)} failed")
    start = min(it.began for it in results)
    shown = [
        f"{it.caller} => {it.call[0]}:{it.call[1]} at {it.began - start:.1f} s: {it.answer}"
        for it in failed
    ]
    expect(not failed, f"no failed call: {shown[:10]}")


def _is_settled(manifest: Any) -> bool:
    status = manifest["status"]
    if manifest["kind"] == "Pod":
        return is_ready(manifest) or status["phase"] == "Succeeded"
    counts = {status.get(it, 0) for it in ("replicas", "updatedReplicas", "readyReplicas")}
    is_current = status.get("observedGeneration") == manifest["metadata"]["generation"]
    return is_current and counts == {manifest["spec"]["replicas"]}
