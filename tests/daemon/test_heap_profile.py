from support.catalog import node

from lictor.daemon.heap_profile import reachable


def test_records_and_their_strings_are_found_once_each():
    key, record = "key", node("name")
    found = [id(each) for each in reachable([{key: record}, [record, key]])]
    assert [found.count(id(each)) for each in (key, record, record.name)] == [1, 1, 1]
