"""Following credential files, and the backoff after a rejection."""

import os

import pytest

from lictor.runtime.credentials import FollowedFiles, RejectionBackoff, read_secret


@pytest.fixture
def path(tmp_path):
    """A file behind two links, as Kubernetes mounts a secret."""
    (tmp_path / "v1").mkdir()
    (tmp_path / "v1/token").write_text("old\n")
    (tmp_path / "data").symlink_to("v1")
    (tmp_path / "token").symlink_to("data/token")
    return tmp_path / "token"


def follow(path, **options):
    return FollowedFiles([path], lambda: read_secret(path), **options)


def write_in_place(path):
    path.write_text("new")


def rename_with_the_same_time(path):
    new, status = path.with_name("new"), path.stat()
    new.write_text("new\n")
    os.utime(new, ns=(status.st_atime_ns, status.st_mtime_ns))
    new.replace(path)


def swap_the_directory_link(path):
    (path.parent / "v2").mkdir()
    (path.parent / "v2/token").write_text("new\n")
    (path.parent / "next").symlink_to("v2")
    (path.parent / "next").replace(path.parent / "data")


@pytest.mark.parametrize(
    "replace", [write_in_place, rename_with_the_same_time, swap_the_directory_link]
)
def test_a_file_is_followed_however_it_is_replaced(path, replace):
    followed = follow(path)
    assert followed.current() == "old"
    replace(path)
    assert followed.current() == "new"


def test_a_directory_is_loaded_again_only_when_its_files_change(tmp_path):
    followed = FollowedFiles([tmp_path, ""], object)
    first = followed.current()
    assert followed.current() is first
    (tmp_path / "ca.pem").touch()
    assert followed.current() is not first


def test_the_last_good_value_stays_and_an_error_is_reported_once(path):
    errors = []
    followed = follow(path, on_error=errors.append)
    path.unlink()
    assert [followed.current(), followed.current(), followed.refresh()] == ["old"] * 3
    assert [type(each) for each in errors] == [FileNotFoundError]
    path.write_text("new")
    assert (followed.current(), followed.error) == ("new", None)


def test_an_error_of_the_first_load_is_raised(tmp_path):
    with pytest.raises(FileNotFoundError):
        follow(tmp_path / "missing")


def test_a_pipe_is_read_once():
    reader, writer = os.pipe()
    os.write(writer, b"secret\n")
    os.close(writer)
    followed = follow(f"/dev/fd/{reader}")
    assert (followed.current(), followed.refresh()) == ("secret", "secret")
    os.close(reader)


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
def test_a_secret_is_read_as_editors_save_it(path, encoding):
    path.write_bytes(" secret\r\n".encode(encoding))
    assert read_secret(path) == "secret"


def test_an_error_does_not_quote_the_secret(path):
    path.write_text("s3cr3t\nmore")
    with pytest.raises(ValueError, match="one line") as raised:
        read_secret(path)
    assert "s3cr3t" not in str(raised.value)


def test_a_rejected_credential_waits_ever_longer_and_a_new_one_does_not():
    backoff = RejectionBackoff(1, 4)
    now, delays = 0, []
    for _ in range(4):
        backoff.rejected("old", now=now)
        backoff.rejected("old", now=now)  # another request that was in flight
        delays.append(backoff.delay("old", now=now))
        assert backoff.delay("new", now=now) == 0
        now += delays[-1]
    assert delays == [1, 2, 4, 4]
    backoff.rejected("new", now=now)
    assert (backoff.delay("new", now=now), backoff.since) == (1, 0)
    backoff.accepted()
    assert (backoff.delay("new", now=now), backoff.since) == (0, None)


def test_a_replacement_during_the_first_load_is_no_error(path):
    def load_certificate_and_key():
        certificate = read_secret(path)
        rename_with_the_same_time(path)
        if read_secret(path) != certificate:
            raise ValueError("the key is not the certificate's")
        return certificate

    assert FollowedFiles([path], load_certificate_and_key).current() == "new"
