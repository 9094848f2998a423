"""``RowList`` against a model that is only a dict."""

import random

import pytest

from lictor.registry.queries.rows import PAGE_ROWS, Row, RowList


def rows_of(records):
    return RowList().updated({key: Row.of(key, value) for key, value in records.items()})


def content(rows):
    return [(row.key, row.value) for row in rows]


@pytest.mark.parametrize("seed", range(4))
def test_every_version_keeps_its_content_and_knows_its_changes_since_any_other(seed):
    rng, versions = random.Random(seed), [(RowList(), {})]
    for _ in range(40):
        rows, model = versions[-1]
        first, deleting = rng.randrange(600), rng.choice((0, 0.5, 0.95))
        keys = [(f"{first + rng.randrange(300):04}",) for _ in range(rng.choice((1, 5, 500)))]
        changes = {k: None if rng.random() < deleting else rng.randrange(3) for k in keys}
        rows = rows.updated({k: None if v is None else Row.of(k, v) for k, v in changes.items()})
        versions.append((rows, {k: v for k, v in (model | changes).items() if v is not None}))
    for rows, model in versions:
        fresh = rows_of(model)
        assert content(rows) == sorted(model.items())
        assert (len(rows), rows.size_bytes, rows.digest) == (
            len(model), fresh.size_bytes, fresh.digest,
        )  # fmt: skip
        for key in ((f"{number:04}",) for number in range(0, 900, 37)):
            assert getattr(rows.get(key), "value", None) == model.get(key)
        older, before = rng.choice(versions)
        changes = rows.changes_since(older)
        assert changes.keys() == {k for k in model | before if model.get(k) != before.get(k)}
        assert content(older.updated(changes)) == content(rows)
        assert (older.digest == rows.digest) == (before == model)
        assert not rows.changes_since(fresh)


def test_a_list_that_is_mostly_deleted_does_not_keep_its_pages():
    keys = [(f"{number:05}",) for number in range(100 * PAGE_ROWS)]
    rows = rows_of(dict.fromkeys(keys, 1))
    rows = rows.updated({key: None for at, key in enumerate(keys) if at % PAGE_ROWS})
    assert len(rows) == 100
    assert len(rows._pages) < 10
