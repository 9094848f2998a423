from lictor.runtime.lru import LRUMap


def filled():
    found = LRUMap(3)
    found.update(a=1, b=2, c=3)
    return found


def test_put_protects_a_key_from_the_next_eviction():
    found = filled()
    found.put("a", 4)
    assert len(found) == 3
    found.put("d", 5)
    assert list(found.items()) == [("c", 3), ("a", 4), ("d", 5)]


def test_lookups_and_assignments_keep_the_order_and_the_limit():
    found = filled()
    found["a"] += found.get("b")
    assert list(found.items()) == [("a", 3), ("b", 2), ("c", 3)]
    found["d"] = 4
    found.setdefault("e", 5)
    assert list(found) == ["c", "d", "e"]
