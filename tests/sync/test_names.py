"""Who gets a contested name, in each direction."""

import msgspec
import pytest
from support.kubernetes_objects import service

from lictor.sync import external_names, names
from lictor.sync.instances import Translator
from lictor.sync.objects import Service
from lictor.sync.options import Options

PLAIN = service("db", namespace="eu-prod")
SUFFIXED = service("db-eu", namespace="prod")
ANNOTATED = service("a", namespace="dev", notes={"name": "DB-eu-prod"})
SIBLING = service("b", namespace="eu-prod", notes={"name": "db-eu-prod"})
NAME = "db-eu-prod"


def decide(services, owner=None, registered=(), foreign=(), **flags):
    options = Options(add_k8s_namespace_suffix=True, **flags)
    desired = Translator(options).translate(msgspec.convert(services, list[Service]), [], [])
    known = {"foreign": {(each, NAME) for each in foreign}, "registered": registered}
    return names.decide(desired.claims, {NAME: owner} if owner else {}, options=options, **known)


@pytest.mark.parametrize(
    ("services", "known", "refused"),
    [
        ([PLAIN, SIBLING], {}, set()),
        ([PLAIN, ANNOTATED], {}, {"dev/a"}),
        ([PLAIN, SUFFIXED], {"registered": {"prod/db-eu"}}, {"eu-prod/db"}),
        ([PLAIN, ANNOTATED], {"owner": "dev"}, {"eu-prod/db"}),
        ([ANNOTATED], {"owner": "eu-prod"}, {"dev/a"}),
        ([PLAIN], {"foreign": ["eu-prod"], "registered": {"eu-prod/db"}}, {"eu-prod/db"}),
        ([PLAIN, SUFFIXED, ANNOTATED], {"allow_shared_name": (f"prod/{NAME}",)}, {"dev/a"}),
        ([PLAIN, SUFFIXED, ANNOTATED], {"allow_shared_name": (NAME.upper(),)}, set()),
    ],
)
def test_the_owner_does_not_depend_on_the_order_of_the_list(services, known, refused):
    for listed in (services, services[::-1]):
        decision = decide(listed, **known)
        assert decision.refused == {each.subject for each in decision.problems} == refused


def test_the_sync_of_another_datacenter_leaves_a_service_alone():
    [write], _ = external_names.plan({"db": ()}, [], Options(), "dc1")
    made = [msgspec.convert(write.body, Service)]
    assert external_names.plan({}, made, Options(), "dc2") == ([], [])
    assert [each.verb for each in external_names.plan({}, made, Options(), "dc1")[0]] == ["delete"]


@pytest.mark.parametrize("flags", [{"allow_shared_name": ("a,b",)}, {"critical_after": -1}])
def test_a_bad_flag_is_refused(flags):
    with pytest.raises(ValueError, match=next(iter(flags)).replace("_", "-")):
        Options(**flags)
