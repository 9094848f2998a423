"""Log file rotation and retention."""

import pytest

from lictor.daemon.logs.log_file import LogFile


class WallClock:
    def __init__(self):
        self.now = 1.0

    def __call__(self):
        return self.now


@pytest.fixture
def wall():
    return WallClock()


def log_files(directory):
    return {path.name: path.read_text() for path in sorted(directory.iterdir())}


def test_a_log_file_is_named_by_its_start_time_and_is_not_world_readable(tmp_path, wall):
    file = LogFile(f"{tmp_path}/a.txt", wall=wall)
    file.write("one")
    file.write("\udcff")
    file.close()
    assert log_files(tmp_path) == {"a-1000000000.txt": "one\n\\udcff\n"}
    assert (tmp_path / "a-1000000000.txt").stat().st_mode & 0o777 == 0o640


@pytest.mark.parametrize(
    ("path", "name"), [("/", "consul-1000000000.log"), ("/x", "x-1000000000.log")]
)
def test_omitted_parts_of_the_file_name_get_defaults(tmp_path, wall, path, name):
    LogFile(f"{tmp_path}{path}", wall=wall).close()
    assert list(log_files(tmp_path)) == [name]


@pytest.mark.parametrize(("kept", "names"), [(0, "2345"), (1, "45"), (2, "345"), (-1, "5")])
def test_a_full_file_is_rotated_and_old_ones_are_deleted(tmp_path, wall, kept, names):
    (tmp_path / "a-old.log").touch()
    wall.now = 2.0
    file = LogFile(f"{tmp_path}/a", wall=wall, max_bytes=4, max_files=kept)
    for line in ("one", "two", "three", "four"):
        file.write(line)
        wall.now += 1.0
    file.close()
    expected = {"2": "one\n", "3": "two\n", "4": "three\n", "5": "four\n"}
    assert log_files(tmp_path) == {
        **{f"a-{name}000000000.log": expected[name] for name in names},
        "a-old.log": "",
    }


def test_a_log_file_is_rotated_by_age(tmp_path, wall):
    file = LogFile(f"{tmp_path}/a", wall=wall, max_age=10.0)
    file.write("one")
    wall.now = 11.0
    file.write("two")
    file.close()
    assert list(log_files(tmp_path).values()) == ["one\n", "two\n"]


def test_a_missing_directory_fails_at_startup_but_not_later(tmp_path, wall):
    with pytest.raises(FileNotFoundError):
        LogFile(f"{tmp_path}/none/a", wall=wall)
    (tmp_path / "d").mkdir()
    file = LogFile(f"{tmp_path}/d/a", wall=wall, max_bytes=1)
    file.write("one")
    (tmp_path / "d" / "a-1000000000.log").unlink()
    (tmp_path / "d").rmdir()
    file.write("two")
    file.close()
