"""How ``plan`` and ``apply`` read a folder, and how they show its values."""

from __future__ import annotations

import codecs
from functools import partial

import pytest

from lictor.cli.api.apply.changes import Change, entry_item
from lictor.cli.api.apply.folder import Folder
from lictor.cli.api.apply.layout import Layout
from lictor.cli.api.apply.masking import mask_for, masked
from lictor.cli.console.diff import diff_lines
from lictor.process.errors import Failure

GIT2CONSUL = {"keys_only": True, "expand": True}
YAML = """\
base: &base {country: no, mode: 010}
app:
  <<: *base
  mode: 0x1F
  version: 1.10
  on: 2024-01-02
  time: 1:30
  none: ~
  empty:
  text: |
    two
    lines
  list: [1.10, no, "3", 010, {a: é}]
"""
DOCUMENTS = {
    "a.yml": (
        YAML,
        {"base/country": "no", "base/mode": "010", "app/country": "no", "app/mode": "0x1F"}
        | {"app/version": "1.10", "app/on": "2024-01-02", "app/time": "1:30", "app/none": "~"}
        | {"app/empty": "", "app/text": "two\nlines\n"}
        | {"app/list": '[1.10,"no","3","010",{"a":"é"}]'},
    ),
    "a.yaml": (
        'a: "x\x85y"\nb: x \u2028 y\nc: [!!str 1, !!int "2"]\nd: "\\ud83d\\ude00" # \u2029e: 1\n',
        {"a": "x\x85y", "b": "x \u2028 y", "c": '["1",2]', "d": "😀"},
    ),
    "b.yml": (
        "é: [http://h/p?q=1, 2, '3']\nb: &b x\t# note\nc:\t*b\n",
        {"é": '["http://h/p?q=1",2,"3"]', "b": "x", "c": "x"},
    ),
    "a.JSON": (
        '{"v": 1.10,\n"big": 12345678901234567890, "o": {"e": 1E3, "t": true, "n": null},\n'
        '"l": [1.0, "1.0"], "a b": "é"}',
        {"v": "1.10", "big": "12345678901234567890", "o/e": "1E3", "o/t": "true", "o/n": "null"}
        | {"l": '[1.0,"1.0"]', "a b": "é"},
    ),
    "a.properties": (
        "# comment\na.b = 010\nurl:http://x/?a=b\nlong one \\\n  two\nu=\\u00e9\nempty\n",
        {"a.b": "010", "url": "http://x/?a=b", "long": "one two", "u": "é", "empty": ""},
    ),
}
SAVED_AS = {
    "utf-8": str.encode,
    "notepad": lambda text: codecs.BOM_UTF8 + text.replace("\n", "\r\n").encode(),
    "powershell": lambda text: text.replace("\n", "\r\n").encode("utf-16"),
}


def read(path, files, **flags):
    """The values by key, and the warnings."""
    for name, content in files.items():
        (path / name).parent.mkdir(parents=True, exist_ok=True)
        (path / name).write_bytes(content if isinstance(content, bytes) else content.encode())
    warnings = []
    items = Folder(path, Layout(**flags), [], warnings.append).items.values()
    return {item.name: item.content.decode() for item in items}, "\n".join(warnings)


@pytest.mark.parametrize("saved", SAVED_AS)
@pytest.mark.parametrize("name", DOCUMENTS)
def test_expanded_values_stay_as_typed_however_the_file_was_saved(tmp_path, name, saved):
    text, values = DOCUMENTS[name]
    keys, _ = read(tmp_path, {name: SAVED_AS[saved](text)}, **GIT2CONSUL)
    assert keys == {f"{name}/{key}": value for key, value in values.items()}


def test_the_settings_file_maps_an_existing_repository_and_flags_override_it(tmp_path):
    settings = 'keys_only = true\nprefix = "repo/main"\nexpand = ["*.json"]\ntrim = true\n'
    files = {
        ".lictor.hcl": SAVED_AS["powershell"](settings + "strip_extensions = true"),
        "prod/config.json": '{"port": 80}',
        "prod/raw.yml": "a: 1\r\n",
    }
    assert read(tmp_path, files)[0] == {"repo/main/prod/config/port": "80"} | {
        "repo/main/prod/raw": "a: 1"
    }
    assert set(read(tmp_path, {}, prefix="/dev/", expand=False)[0]) == {
        "dev/prod/config",
        "dev/prod/raw",
    }


ALIASES = "a0: &a0 [x, x]\n" + "".join(
    f"a{n}: &a{n} [*a{n - 1}, *a{n - 1}]\n" for n in range(1, 40)
)


@pytest.mark.parametrize(
    ("files", "cause"),
    [
        ({"a.json": '{"k": 1, "k": 1}'}, '"k" is given twice'),
        ({"a.yml": "k: 1\n'k': 2"}, "line 2"),
        ({"a.properties": "k=1\nk=2"}, '"k" is given twice'),
        ({"a.json": '{"k/l": 1, "k": {"l": 2}}'}, "a/k/l is defined in"),
        ({"a.json": '{"k": 1}', "a/k": "2"}, "a/k is defined in"),
        ({"a.json": '{"k": 1}', "a.yml": "k: 1"}, "a/k is defined in"),
        ({"caf\u00e9": "1", "cafe\u0301": "2"}, "is defined in"),
        ({"a.json": '{"": 1}'}, "segment"),
        ({"a.yml": "/api: 1"}, "expand = "),
        ({"a.json": '{"k": "\\ud800"}'}, "surrogate"),
        ({"a.json": '{"k": 1,}'}, "comma"),
        ({"a.json": "[" * 100_000}, "nested"),
        ({"a.yml": "k: 1\n---\nl: 2"}, "second document"),
        ({"a.yml": "k: !vault hunter2"}, "!vault"),
        ({"a.yml": "k: 'hunter2\nl: 1"}, "2:5"),
        ({"a.yml": "k:\u00a01\nl: 1"}, "U+00A0"),
        ({"a.yml": "k:\t" + "[" * 100_000}, "nest"),
        ({"a.yml": "é:\té\nk: [?x]"}, "line 2"),
        ({"a.yml": "k: &k [*k]"}, "nested"),
        pytest.param({"a.yml": ALIASES}, "more than", marks=pytest.mark.slow),
        ({"a.properties": b"k=caf\xe9"}, "UTF-8"),
        ({"a.properties": "k=C:\\users"}, "hex"),
        ({"lictor/apply/x": "{}"}, "reserved"),
        ({".lictor.hcl": "prefx = 1"}, "prefx"),
    ],
)
def test_an_ambiguous_folder_is_refused_with_the_cause(tmp_path, files, cause):
    with pytest.raises(Failure) as refusal:
        read(tmp_path, files, strip_extensions=True, **GIT2CONSUL)
    assert cause in str(refusal.value)
    assert "hunter2" not in str(refusal.value)


def test_a_file_that_is_no_entry_is_refused_with_the_ways_out(tmp_path):
    with pytest.raises(Failure, match=r"(?s)renovate\.json.*kv/.*-keys-only.*\.lictorignore"):
        read(tmp_path, {"renovate.json": '{"extends": []}', "kv/a": "1"})
    assert read(tmp_path, {".lictorignore": "renovate.json"})[0] == {"a": "1"}


@pytest.mark.parametrize("saved", SAVED_AS)
def test_every_skipped_file_is_named_and_the_ignore_file_decides_last(tmp_path, saved):
    skipped = ["port~", "#port#", "port.orig", "port.bak", "Thumbs.db", ".env", "notes.md"]
    kept = ["port", ".hidden", "real.bak", "keep.md"]
    files = {f"kv/{name}": "1" for name in (*skipped, *kept, "drafts/a", ".git/config")}
    ignored = SAVED_AS[saved]("*.md\n!keep.md\n!.hidden\n!/kv/real.bak\ndrafts/\n")
    keys, warnings = read(tmp_path, files | {".lictorignore": ignored})
    assert set(keys) == set(kept)
    assert [name for name in (*skipped, "drafts/") if f"kv/{name}:" not in warnings] == []


@pytest.mark.parametrize(
    ("link", "target"),
    [
        ("kv/link", "../../outside"),
        ("kv/link", "../.."),
        ("kv/link", "../.git/config"),
        ("kv/link", ".."),
        ("kv/link", "link"),
        ("kv/link", "absent"),
        ("link.hcl", "../outside"),
        (".lictorignore", "../outside"),
    ],
)
def test_a_link_that_leaves_the_folder_or_leads_nowhere_is_refused_by_name(tmp_path, link, target):
    folder = tmp_path / "folder"
    read(folder, {"kv/a": "1", ".git/config": "secret"})
    (tmp_path / "outside").write_text("secret")
    (folder / "kv/inside").symlink_to("a")
    assert read(folder, {})[0] == {"a": "1", "inside": "1"}
    (folder / link).symlink_to(target)
    with pytest.raises(Failure, match=link):
        read(folder, {})


@pytest.mark.parametrize(
    ("new", "shown"),
    [
        ("\ufeffcaf\u00e9", "+<U+FEFF>caf\u00e9"),
        ("caf\u00e9\u00a0", "+caf\u00e9<U+00A0>"),
        ("caf\u00e9 ", "+caf\u00e9 (space at the end)"),
        ("cafe\u0301", "+cafe<U+0301>"),
    ],
)
def test_an_invisible_difference_shows(new, shown):
    assert diff_lines("caf\u00e9".encode(), new.encode())[1] == shown


@pytest.mark.parametrize(
    ("key", "value"),
    [
        ("db/password", "SECRET"),
        ("app/API_KEY.txt", "SECRET"),
        ("secrets/db", "SECRET"),
        ("app/password/prod", "SECRET"),
        ("app/db_password/prod/eu", "SECRET"),
        ("app", "root:SECRET@tcp(h:3306)/db"),
        ("app", 'dsn: "root:a@SECRET@unix(/run/db)/db"'),
        ("app", "root:SECRET@/db"),
        ("tls", "-----BEGIN EC PRIVATE KEY-----\na\nb\nc\nd\nSECRET\n-----END EC PRIVATE KEY-----"),
        ("", '{\n  "PrivateKey": "-----BEGIN PRIVATE KEY-----\\nSECRET"\n}'),
        ("", '"Set": {\n  "Authorization": "Bearer SECRET"\n}'),
        ("app", "https://SECRET@example.com/a.git"),
        ("app", "header = Bearer SECRET"),
        ("app", '{"db": {"clientSecret":"SECRET"}}'),
        ("app", "password: |\n  one\n  SECRET"),
        ("app", "tokens:\n- SECRET"),
        ("app", "db.password=one\\\nSECRET"),
        ("app", "db.password SECRET"),
        ("app", "token = <<EOF\nSECRET\nEOF"),
        ("app", "<password>SECRET</password>"),
        ("app", "postgres://app:SECRET@db/app"),
    ],
)
def test_a_changed_secret_shows_as_a_change_but_not_as_itself(key, value):
    old, new = (value.replace("SECRET", each).encode() for each in ("hunter1", "hunter2"))
    lines = diff_lines(old, new, mask=partial(masked, key))
    assert {"-", "+"} <= {line[0] for line in lines}
    assert "hunter" not in "".join(lines)


def test_what_is_no_secret_is_not_masked():
    lines = ["token_ttl: 5", "bypass = 1", '"AllowCredentials": true,', "url: http://a:80/b"]
    assert masked("app/token-ttl", ["password: x", *lines])[1:] == lines


def test_an_entry_hides_the_credentials_that_the_history_does():
    def router(secret):
        header = {"Header": [{"Name": "X-Auth", "Exact": secret}], "PathPrefix": "/shown"}
        routes = [{"Match": {"HTTP": header}}]
        return entry_item({"Kind": "service-router", "Name": "api", "Routes": routes})

    old, new = router('hunter1"<é'), router("hunter2")
    mask = mask_for(Change(new.id, old, new))
    text = str([diff_lines(each, new.content, mask=mask) for each in (None, old.content)])
    assert ("hunter" in text, "/shown" in text) == (False, True)


@pytest.mark.parametrize("text", ["a: [?x]", "a: &db:main x"])
def test_yaml_whose_meaning_depends_on_the_version_is_refused(tmp_path, text):
    with pytest.raises(Failure, match="line 1"):
        read(tmp_path, {"a.yml": text}, **GIT2CONSUL)
