"""The sample requests of an explanation match the permissions that they stand for."""

from random import Random

import pytest

from lictor.connect.intentions.permissions import HeaderPermission, HTTPPermission, Permission
from lictor.connect.intentions.sample_requests import PLAIN, sample_requests

EXPRESSIONS = [r"/users/\d+", "/v[12]/(cart|pay)/.*", r"^/a\.b/[^/]+/x?$", "/[0-9a-f]{4}", "/a|/b"]
PATHS = [{"path_exact": "/a"}, {"path_prefix": "/b/"}, *({"path_regex": it} for it in EXPRESSIONS)]
MATCHERS = [{"present": True}, {"exact": "a"}, {"suffix": "z"}, {"regex": r"v\d"}]


@pytest.mark.parametrize("seed", range(50))
def test_a_permission_matches_its_sample(seed):
    rng = Random(seed)
    headers = [
        HeaderPermission(name=name, invert=rng.random() < 0.2, **rng.choice(MATCHERS))
        for name in rng.sample(["x-a", "x-b", ":authority"], rng.randrange(3))
    ]
    methods = tuple(rng.sample(["GET", "PUT", "POST"], rng.randrange(3)))
    http = HTTPPermission(header=tuple(headers), methods=methods, **rng.choice(PATHS))
    assert http.matches(sample_requests([Permission(action="allow", http=http)])[0])


def test_a_permission_for_which_no_request_is_found_has_no_sample():
    http = HTTPPermission(path_regex=r"/\p{Greek}+")
    assert sample_requests([Permission(action="allow", http=http)]) == [PLAIN]
