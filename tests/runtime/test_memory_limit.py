"""The memory limit of a process, from control groups, rlimits and the host."""

import resource

import pytest

from lictor.runtime.linux.memory_limit import cgroup_limits, memory_limit

V1 = "cgroup cgroup rw,memory"
V2 = "cgroup2 cgroup2 rw,nsdelegate"


def procfs(directory, *, groups, file_system, files, root="/"):
    (directory / "cgroup").write_text(groups)
    (directory / "mountinfo").write_text(
        "20 1 8:1 / / rw - ext4 /dev/sda1 rw\n"
        f"30 20 0:26 {root} {directory}/fs rw shared:4 - {file_system}\n"
    )
    for name, content in files.items():
        path = directory / "fs" / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(f"{content}\n")
    return directory


@pytest.mark.parametrize(
    ("groups", "file_system", "root", "files"),
    [
        ("0::/\n", V2, "/", {"memory.max": 5000, "memory.high": "max"}),
        ("0::/a/b\n", V2, "/", {"a/b/memory.max": "max", "a/memory.max": 5000, "c/memory.max": 1}),
        ("0::/a\n", V2, "/", {"a/memory.max": 9000, "a/memory.high": 5000}),
        ("4:cpu:/c\n3:memory:/a\n0::/\n", V1, "/", {"a/memory.limit_in_bytes": 5000}),
        ("3:memory:/docker/1\n", V1, "/docker/1", {"memory.limit_in_bytes": 5000}),
        ("3:memory:/\n", V1, "/docker/1", {"memory.limit_in_bytes": 5000}),
        (
            "3:memory:/ecs/1\n",
            V1,
            "/ecs/1",
            {"memory.stat": "rss 1\nhierarchical_memory_limit 5000"},
        ),
    ],
)
def test_the_lowest_limit_of_a_group_and_its_ancestors_applies(
    tmp_path, groups, file_system, root, files
):
    proc = procfs(tmp_path, groups=groups, file_system=file_system, files=files, root=root)
    assert memory_limit(proc) == 5000


def test_a_system_without_control_groups_is_limited_by_its_memory(tmp_path):
    assert not list(cgroup_limits(tmp_path))
    assert 2**26 < memory_limit(tmp_path) < 2**50


@pytest.mark.parametrize("limited", [resource.RLIMIT_DATA, resource.RLIMIT_AS])
def test_a_soft_rlimit_applies(tmp_path, monkeypatch, limited):
    def getrlimit(kind):
        return 7000 if kind == limited else resource.RLIM_INFINITY, resource.RLIM_INFINITY

    monkeypatch.setattr(resource, "getrlimit", getrlimit)
    assert memory_limit(tmp_path) == 7000
