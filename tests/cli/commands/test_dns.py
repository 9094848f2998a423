"""The output of ``lictor dns explain``."""

import json

import pytest

WEB = {
    "Node": "n1",
    "ServiceID": "web-1",
    "Service": "web",
    "Address": "10.0.0.1",
    "Port": 80,
    "Status": "passing",
    "Answered": True,
    "Record": "web.service.consul. 5 IN A 10.0.0.1",
}
SICK = WEB | {"ServiceID": "web-2", "Answered": False, "Status": "critical", "Record": "",
              "Reason": "check ping is critical"}  # fmt: skip
EXPLANATION = {
    "Name": "web.service.consul.",
    "Type": "A",
    "Transport": "udp",
    "Kind": "Service",
    "Lookup": {"Name": "web", "Tag": "v1"},
    "Rcode": "NOERROR",
    "Reason": "",
    "Notes": ["a note"],
    "TTL": 5,
    "TTLRule": 'service_ttl "web"',
    "Size": 52,
    "MaxSize": 512,
    "Truncated": True,
    "Index": 8,
    "Considered": [WEB, SICK],
    "Answers": ["web.service.consul. 5 IN A 10.0.0.1"],
    "Authority": [],
    "Additional": [],
}
PATH = "GET /v1/lictor/dns/explain?bufsize={}&name=web.service.consul&transport={}&type={}"


def test_explain_shows_included_and_excluded_instances(lictor, agent):
    agent.answers[PATH.format(0, "udp", "A")] = EXPLANATION
    outcome = lictor("dns", "explain", "web.service.consul")
    assert outcome.code == 0
    assert (
        outcome.stdout
        == """\
Question:       web.service.consul. A over UDP
Read as:        Service, name "web", tag "v1"
Note:           a note
Reply:          NOERROR, answers: 1
Instances:      1 of 2 answered
TTL:            5 s: service_ttl "web"
Size:           52 of at most 512 bytes, TC is set: the client retries over TCP
Read at index:  8

Node  Service  Address      Status    Outcome
n1    web-1    10.0.0.1:80  passing   answered
n1    web-2    10.0.0.1:80  critical  left out: check ping is critical

Answer:
web.service.consul. 5 IN A 10.0.0.1
"""
    )


def test_an_empty_answer_fails_with_its_reason(lictor, agent):
    nothing = EXPLANATION | {
        "Rcode": "NXDOMAIN", "Reason": "no instance is left to answer with", "Answers": [],
        "Considered": [], "TTL": None, "Authority": ["consul. 0 IN SOA ns.consul. ..."],
    }  # fmt: skip
    agent.answers[PATH.format(1232, "tcp", "SRV")] = nothing
    outcome = lictor("dns", "explain", "-tcp", "-bufsize=1232", "web.service.consul", "SRV")
    assert outcome.code == 1
    assert "Because:        no instance is left to answer with\n" in outcome.stdout
    assert outcome.stdout.endswith("\n\nAuthority:\nconsul. 0 IN SOA ns.consul. ...\n")


def test_json_is_the_agents_response(lictor, agent):
    agent.answers[PATH.format(0, "udp", "A")] = EXPLANATION
    outcome = lictor("dns", "explain", "-format=json", "web.service.consul")
    assert json.loads(outcome.stdout) == EXPLANATION


@pytest.mark.parametrize("words", [[], ["a", "b", "c"]])
def test_an_error_has_its_own_exit_code(lictor, agent, reply, words):
    assert lictor("dns", "explain", *words).code == 2
    agent.answers[PATH.format(0, "udp", "QQ")] = reply(400, b'"QQ" is not a record type')
    outcome = lictor("dns", "explain", "web.service.consul", "QQ")
    assert outcome.code == 2
    assert '"QQ" is not a record type' in outcome.stderr
