"""Which pod a process belongs to, by its control group."""

import posixpath
from itertools import product

import pytest

from lictor.connect.units.pod_processes import pod_of

OWN, OTHER, VICTIM = (f"{digit * 8}-1111-2222-3333-444444444444" for digit in "abc")
CLASSES = ("", "burstable", "besteffort")
"""A Guaranteed pod has no group for its class."""


def cgroupfs(uid, qos, root="", container="0123"):
    return posixpath.join(f"{root}/kubepods", qos, f"pod{uid}", container)


def systemd(uid, qos, root=(), container="cri-containerd-0123.scope"):
    words = [*root, "kubepods", *filter(None, [qos]), f"pod{uid.replace('-', '_')}"]
    slices = (f"/{'-'.join(words[: end + 1])}.slice" for end in range(len(words)))
    return f"{''.join(slices)}/{container}"


LAYOUTS = {
    "cgroupfs": cgroupfs,
    "systemd": systemd,
    "kind": lambda *pod: "/system.slice/docker-99.scope" + systemd(*pod, root=["kubelet"]),
    "kind with cgroupfs": lambda *pod: cgroupfs(*pod, root="/docker/99/kubelet"),
    "CRI-O": lambda *pod: systemd(*pod, container="crio-0123.scope"),
    "CRI-O with crun": lambda *pod: systemd(*pod, container="crio-0123.scope/container"),
}
FILES = {
    "v2": "0::{0}\n",
    "v1": "3:rdma:/\n2:cpu,cpuacct:{0}\n1:name=systemd:{0}\n",
    "hybrid": "2:memory:{0}\n1:name=systemd:{0}\n0::{0}\n",
}


def found(path, own_path):
    """The results with each version of control groups, without and with a namespace for them."""
    relative = "/" + posixpath.relpath(path, own_path)
    return {
        pod_of(file.format(seen), file.format(own_seen)).replace("_", "-")
        for file in FILES.values()
        for seen, own_seen in ((path, own_path), (relative, "/"))
    }


@pytest.mark.parametrize("layout", LAYOUTS.values(), ids=LAYOUTS)
def test_a_pod_of_any_class_is_found_from_a_pod_of_any_class(layout):
    for own_class, qos in product(CLASSES, CLASSES):
        assert found(layout(OTHER, qos), layout(OWN, own_class)) == {OTHER}, (own_class, qos)


@pytest.mark.parametrize("layout", LAYOUTS.values(), ids=LAYOUTS)
def test_a_user_of_the_node_cannot_name_a_group_after_a_pod(layout):
    delegated = "/user.slice/user-1000.slice/user@1000.service"
    for own_class, qos in product(CLASSES, CLASSES):
        for path in (delegated + layout(VICTIM, qos), f"/system.slice/pod{VICTIM}.service", "/"):
            assert found(path, layout(OWN, own_class)) == {""}, (own_class, path)


@pytest.mark.parametrize("layout", LAYOUTS.values(), ids=LAYOUTS)
def test_a_group_that_a_pod_makes_belongs_to_that_pod(layout):
    for own_class, qos in product(CLASSES, CLASSES):
        for below in (f"/pod{VICTIM}", f"/burstable/pod{VICTIM}", layout(VICTIM, qos)):
            assert found(layout(OTHER, qos) + below, layout(OWN, own_class)) == {OTHER}


def test_a_pods_slice_does_not_pass_for_the_slice_of_its_class():
    forged = systemd(OTHER, "burstable", container=f"pod{VICTIM}")
    assert found(forged, systemd(OWN, "burstable")) == {OTHER}


@pytest.mark.parametrize("separator", ["\r", "\v", "\x1c", "\x85"])
def test_only_a_newline_ends_the_name_of_a_group(separator):
    own = "1:name=systemd:{0}\n0::{0}\n".format(cgroupfs(OWN, "burstable"))
    for rest in ("x", f"0::{cgroupfs(VICTIM, '')}"):
        assert pod_of(f"1:name=systemd:/user.slice/pod{separator}{rest}\n0::/\n", own) == ""
