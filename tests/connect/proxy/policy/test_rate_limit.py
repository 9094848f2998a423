"""Token buckets, alone and shared by workers."""

from lictor.connect.proxy.io.shared_memory import SharedMemory, size_of
from lictor.connect.proxy.policy.rate_limit import TokenBucket


def workers(count):
    memory = memoryview(bytearray(size_of(count)))
    return [SharedMemory(memory, own, count) for own in range(count)]


def taken(bucket, now, tries=1000):
    return sum(bucket.take(now) for _ in range(tries))


def test_a_bucket_allows_its_burst_and_then_its_rate():
    bucket = TokenBucket(10, 25, None, "")
    assert [taken(bucket, now) for now in (5.0, 5.0, 6.0, 6.25, 100.0)] == [25, 0, 10, 2, 25]
    assert taken(TokenBucket(7, 0, None, ""), 5.0) == 7


def test_workers_share_one_bucket_although_their_clocks_lag():
    one, other = (TokenBucket(100, 10, each, "a") for each in workers(2))
    passed = sum(
        taken(one, 9 + step / 100, 9) + taken(other, 8.95 + step / 100, 9) for step in range(101)
    )
    assert 109 <= passed <= 110


def test_a_raised_limit_applies_at_once():
    (together,) = workers(1)
    assert taken(TokenBucket(1, 500, together, "a"), 5.0) == 500
    faster = TokenBucket(100, 100, together, "a")
    assert [taken(faster, now) for now in (5.0, 6.0)] == [0, 100]
