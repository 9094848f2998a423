"""The decisions of ``lictor rollout``: the whole command, on random traffic in virtual time."""

import errno
import json
import signal
import sys
from functools import partial

import pytest
from support.canary import MemoryAgent, Traffic, Version, use_clock
from support.soak import SEED, SOAK

from lictor.cli.commands.rollout.weights import at_step
from lictor.cli.main import run
from lictor.client.errors import Unreachable
from lictor.client.http.blocking import HTTPClient
from lictor.connect.discovery.rollout_state import MAX_STEPS, RolloutState, Summary
from lictor.registry.config_entries.validation import MAX_META_VALUE

SEEDS = range(SEED * 200, SEED * 200 + 200)
RETRY_SEEDS = SEEDS if SOAK else SEEDS[:10]


@pytest.fixture
def roll_out(monkeypatch, capsys):
    """Returns the exit code and the last event, and keeps stderr in ``warnings``."""

    def roll_out(agent, *flags):
        use_clock(monkeypatch, now=lambda: agent.now, wall=lambda: agent.now, sleep=agent.sleep)
        monkeypatch.setattr(HTTPClient, "request", lambda _, *a, **k: agent.request(*a, **k))
        code = run(["rollout", "api", "-to=v2", "-format=json", *flags])
        output, roll_out.warnings = capsys.readouterr()
        events = [json.loads(line) for line in output.splitlines()]
        return code, events[-1] if events else None

    return roll_out


@pytest.mark.slow
@pytest.mark.parametrize(
    ("both", "seeds"),
    [
        pytest.param(Version(), SEEDS[:20], id="plain"),
        pytest.param(Version(), SEEDS, id="plain, all seeds", marks=pytest.mark.release),
        pytest.param(Version(retried=0.2), RETRY_SEEDS, id="retried"),
    ],
)
def test_an_equal_version_is_rarely_rolled_back(roll_out, both, seeds):
    codes = [roll_out(MemoryAgent(Traffic(seed, v1=both, v2=both)))[0] for seed in seeds]
    assert codes.count(0) >= 0.98 * len(seeds)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("bad", "seeds"),
    [
        pytest.param(Version(errors=0.2), SEEDS[:20], id="errors"),
        pytest.param(Version(errors=0.2), SEEDS, id="errors, all seeds", marks=pytest.mark.release),
        pytest.param(Version(median=0.1), SEEDS[:20], id="slow"),
        pytest.param(Version(median=0.1), SEEDS, id="slow, all seeds", marks=pytest.mark.release),
        pytest.param(Version(retried=0.2), RETRY_SEEDS, id="retried"),
    ],
)
def test_a_bad_version_never_passes_its_first_step(roll_out, bad, seeds):
    for seed in seeds:
        agent = MemoryAgent(Traffic(seed, v2=bad))
        assert (roll_out(agent)[0], agent.shares) == (2, [10, 0]), seed


@pytest.mark.parametrize(
    ("old", "new"),
    [
        (Version(), Version()),
        (Version(errors=0.3, median=1), Version()),
        (Version(median=0.0001), Version(median=0.0003)),
        (Version(slow=0.5), Version(slow=0.5)),
        (Version(not_found=0.5), Version(not_found=0.5)),
        (Version(), Version(median=0.03)),
    ],
    ids=["equal", "a fix", "below a millisecond", "two modes", "many 404s", "a little slower"],
)
def test_a_good_version_gets_all_traffic(roll_out, old, new):
    agent = MemoryAgent(Traffic(v1=old, v2=new))
    code, result = roll_out(agent)
    assert (code, result["Outcome"], agent.shares) == (0, "succeeded", [10, 50, 100, 100, 100])
    assert (agent.splitter, agent.resolver["DefaultSubset"]) == (None, "v2")
    assert agent.now >= 180


@pytest.mark.parametrize(
    ("traffic", "cause", "within"),
    [
        ({"v2": Version(errors=1)}, "errors", 5),
        ({"v2": Version(errors=0.2)}, "errors", 60),
        ({"v2": Version(not_found=1)}, "client-errors", 5),
        ({"v2": Version(slow=0.1)}, "latency", 120),
        ({"v1": Version(errors=1), "v2": Version(errors=1)}, "min-success", 5),
        ({"v2": Version(errors=0, retried=0.2)}, "retries", 306),
        ({"v2": Version(hangs=0.2)}, "unfinished", 306),
        ({"v2": Version(errors=0, hangs=0.03)}, "unfinished", 306),
        ({"v2": Version(errors=0, cancelled=0.03)}, "cancelled", 306),
        ({"v2": Version(cancelled=0.2)}, "cancelled", 60),
        ({"v2": Version(hangs=1)}, "too-little-traffic", 306),
        ({"rate": 1}, "too-little-traffic", 306),
        ({"rate": 0}, "too-little-traffic", 306),
    ],
)
def test_a_rollback_gives_its_cause(roll_out, traffic, cause, within):
    agent = MemoryAgent(Traffic(**traffic))
    code, result = roll_out(agent)
    assert (code, result["Code"], agent.shares) == (2, cause, [10, 0])
    assert agent.written_at <= within


@pytest.mark.parametrize(("flags", "warm_up"), [(["-warm-up=0"], 0), ([], 30)])
def test_a_slow_version_is_rolled_back_within_a_minute_of_its_warm_up(roll_out, flags, warm_up):
    agent = MemoryAgent(Traffic(v2=Version(median=0.1)))
    code, result = roll_out(agent, *flags)
    assert (code, result["Code"], agent.shares) == (2, "latency", [10, 0])
    assert warm_up < agent.written_at <= warm_up + 60


@pytest.mark.parametrize(
    ("new", "flags"),
    [
        (Version(errors=0.2), ["-max-error-increase=25%", "-min-success=70"]),
        (Version(retried=0.2), ["-max-error-increase=25%"]),
        (Version(median=0.1), ["-max-latency-ratio=7.5"]),
        (Version(median=0.1), ["-latency-tolerance=1s"]),
    ],
)
def test_flags_widen_the_limits(roll_out, new, flags):
    assert roll_out(MemoryAgent(Traffic(v2=new)), *flags)[0] == 0


@pytest.mark.parametrize("at", [1, 40, 100, 170])
def test_the_retries_during_a_restart_only_delay_a_step(roll_out, at):
    agent = MemoryAgent(Traffic())
    agent.events[at] = partial(agent.traffic.versions.update, v2=Version(retried=1))
    agent.events[at + 30] = partial(agent.traffic.versions.update, v2=Version())
    assert roll_out(agent)[0] == 0


def test_a_few_requests_without_retries_do_not_pass_a_step(roll_out):
    agent = MemoryAgent(Traffic(v2=Version(errors=0, retried=0.5)))
    agent.events[100] = partial(agent.traffic.versions.update, v2=Version(errors=0))
    _, result = roll_out(agent, "-interval=5s", "-min-requests=10", "-step-timeout=110s")
    assert result["Code"] == "retries"
    assert result["New"]["Retried"] > result["Old"]["Retried"] == 0


@pytest.mark.parametrize(
    ("rate", "cold_for", "flags", "code"),
    [
        (30, 20, [], 0),
        (300, 35, [], 0),
        (30, 20, ["-warm-up=0s"], 2),
        (30, 400, [], 2),
        (30, 400, ["-warm-up=7m"], 0),
    ],
)
def test_a_version_may_be_slow_while_it_warms_up(roll_out, rate, cold_for, flags, code):
    agent = MemoryAgent(Traffic(rate=rate, v2=Version(errors=0, median=0.32)))
    agent.events[cold_for] = partial(agent.traffic.versions.update, v2=Version(errors=0))
    assert roll_out(agent, "-steps=10", *flags)[0] == code


def test_a_slow_version_does_not_pass_within_a_long_warm_up(roll_out):
    agent = MemoryAgent(Traffic(v2=Version(median=0.1)))
    assert (roll_out(agent, "-warm-up=5m")[1]["Code"], agent.shares) == ("latency", [10, 0])


def test_a_step_waits_for_enough_requests(roll_out):
    agent = MemoryAgent(Traffic(rate=1, v2=Version(errors=0)))
    code, result = roll_out(agent, "-steps=10", "-step-timeout=1h")
    assert code == 0
    assert result["New"]["Requests"] >= 100
    assert [each["Weight"] for each in agent.splitter["Splits"]] == [90, 10]


def test_the_last_step_is_compared_with_earlier_figures(roll_out):
    agent = MemoryAgent(Traffic(v2=Version(errors=0)))
    agent.events[145] = partial(agent.traffic.versions.update, v2=Version(median=0.1))
    code, result = roll_out(agent)
    assert (code, result["Code"], agent.shares) == (2, "latency", [10, 50, 100, 0])
    assert result["Old"]["Earlier"]


def test_reports_that_stop_are_no_success(roll_out):
    agent = MemoryAgent(Traffic(rate=500))
    agent.events[20] = partial(setattr, agent.traffic, "rate", 0)
    assert (roll_out(agent)[1]["Code"], agent.shares) == ("too-little-traffic", [10, 0])


@pytest.mark.parametrize("rate", [50, 0])
def test_truncated_figures_are_no_success_and_put_the_rollback_in_doubt(roll_out, rate):
    agent = MemoryAgent(Traffic(rate=rate))
    agent.figures["Truncated"] = True
    assert (roll_out(agent)[1]["Code"], agent.shares) == ("figures-lost", [10, 0])
    assert "v2" in roll_out.warnings


def test_errors_count_although_an_ejection_ends_them_while_the_step_settles(roll_out):
    agent = MemoryAgent(Traffic(rate=3, v1=Version(errors=0), v2=Version(errors=0.7)))
    agent.events[5] = partial(agent.traffic.versions.update, v2=Version(errors=0))
    _, result = roll_out(agent, "-steps=50", "-interval=10s", "-min-requests=10")
    assert (result["Code"], agent.shares) == ("errors", [50, 0])


def test_errors_of_both_versions_while_a_step_settles_are_no_fault(roll_out):
    agent = MemoryAgent(Traffic(rate=200, v1=Version(errors=0.08), v2=Version(errors=0.08)))
    agent.events[5] = partial(agent.traffic.versions.update, v1=Version(), v2=Version())
    assert roll_out(agent, "-steps=50", "-interval=5s", "-step-timeout=20s")[0] == 0


def test_the_background_errors_of_heavy_traffic_are_no_fault(roll_out):
    assert roll_out(MemoryAgent(Traffic(rate=2000)), "-interval=5s")[0] == 0


@pytest.mark.parametrize("bypasses", [True, False])
def test_traffic_that_stays_with_the_old_subset_is_named(roll_out, bypasses):
    def call_by_a_redirect():
        agent.rows["v1"]["Total"]["Requests"] += 7 * bypasses

    agent = MemoryAgent(Traffic())
    agent.events = dict.fromkeys(range(5, 999, 5), call_by_a_redirect)
    assert roll_out(agent)[0] == 0
    assert ("DefaultSubset" in roll_out.warnings) == bypasses


@pytest.mark.parametrize("both", [Version(cancelled=0.3), Version(hangs=0.3)])
def test_streams_of_both_versions_are_no_fault(roll_out, both):
    assert roll_out(MemoryAgent(Traffic(v1=both, v2=both)))[0] == 0


def test_one_request_in_flight_does_not_hold_up_a_short_step(roll_out):
    agent = MemoryAgent(Traffic(rate=5, v2=Version(errors=0)))
    agent.events = dict.fromkeys(range(5, 60), lambda: agent.rows["v2"].update(Open=1))
    assert roll_out(agent, "-steps=50", "-interval=5s", "-min-requests=10")[0] == 0


@pytest.mark.parametrize(
    ("replacement", "end"),
    [(None, (0, 100)), ("1970-01-01T01:00:00Z", (0, 100)), ("1970-01-01T00:02:00Z", (1, 0))],
)
def test_the_expiry_of_a_replaced_token_does_not_count(roll_out, replacement, end):
    agent = MemoryAgent(Traffic())
    agent.token["ExpirationTime"] = "1970-01-01T00:01:00.123456789Z"
    agent.events[30] = partial(agent.token.update, ExpirationTime=replacement)
    assert (roll_out(agent)[0], agent.shares[-1]) == end


def test_a_caller_may_report_to_a_new_leader_later_than_the_service(roll_out):
    agent = MemoryAgent(Traffic())
    agent.figures["Uncounted"] = 1
    agent.events[5] = partial(agent.figures.update, Uncounted=0)
    assert roll_out(agent)[0] == 0


def test_an_unmeasured_caller_needs_consent(roll_out):
    agent = MemoryAgent(Traffic())
    agent.figures["Uncounted"] = 1
    assert (*roll_out(agent), agent.shares) == (1, None, [])
    assert roll_out(agent, "-allow-unmeasured")[0] == 0


@pytest.mark.parametrize(("until", "cause"), [(100, ""), (999, "unmeasured")])
def test_no_step_passes_while_a_new_caller_is_unmeasured(roll_out, until, cause):
    agent = MemoryAgent(Traffic())
    agent.events[20] = partial(agent.figures.update, Uncounted=1)
    agent.events[until] = partial(agent.figures.update, Uncounted=0)
    assert roll_out(agent, "-steps=10")[1]["Code"] == cause
    assert agent.now >= 100


@pytest.mark.parametrize("subset", ["v1", "v2"])
def test_no_step_passes_while_a_caller_sends_plain_tcp(roll_out, subset):
    """A connection to the old subset would move to the new one after the rollout."""
    agent = MemoryAgent(Traffic())
    agent.events[20] = lambda: agent.rows.update(tcp=agent.rows[subset] | {"Protocol": "tcp"})
    assert roll_out(agent)[1]["Code"] == "unmeasured"
    agent.shares.clear()
    assert (*roll_out(agent), agent.shares) == (1, None, [])
    assert roll_out(agent, "-allow-unmeasured")[0] == 0


def test_one_lost_report_only_delays_a_short_step(roll_out):
    agent = MemoryAgent(Traffic())
    agent.events[12] = partial(agent.figures.update, Truncated=True)
    agent.events[72] = partial(agent.figures.update, Truncated=False)
    assert roll_out(agent, "-steps=10", "-interval=10s")[0] == 0
    assert agent.now > 72


def test_an_election_restarts_the_interval_and_keeps_the_counts(roll_out):
    agent = MemoryAgent(Traffic())
    agent.events[52] = agent.elect
    code, result = roll_out(agent, "-steps=10")
    assert code == 0
    assert agent.now >= 112
    assert result["Old"]["Requests"] + result["New"]["Requests"] == 50 * (agent.now - 5)


@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM, signal.SIGHUP])
def test_a_signal_rolls_back_although_it_is_repeated(roll_out, number, request):
    before = signal.signal(number, signal.SIG_DFL)  # nohup ignores SIGHUP
    request.addfinalizer(partial(signal.signal, number, before))
    agent = MemoryAgent(Traffic())
    answer = agent.request

    def interrupt(method, *arguments, **options):
        if method == "PUT" or agent.shares:
            signal.raise_signal(number)
        return answer(method, *arguments, **options)

    agent.request = interrupt
    assert (roll_out(agent)[0], agent.shares) == (130, [10, 0])


def test_a_closed_stdout_rolls_back(roll_out, monkeypatch):
    def write(_):
        raise BrokenPipeError(errno.EPIPE, "Broken pipe")

    agent = MemoryAgent(Traffic())
    agent.events[20] = lambda: monkeypatch.setattr(sys.stdout.buffer, "write", write)
    assert (roll_out(agent)[0], agent.shares) == (1, [10, 0])


@pytest.mark.parametrize(("outage", "code", "share"), [(30, 0, 100), (90, 1, 0), (999, 3, 10)])
def test_an_outage_of_the_agent(roll_out, outage, code, share):
    agent = MemoryAgent(Traffic())
    answer = agent.request

    def request(*arguments, **options):
        if 20 <= agent.now < 20 + outage:
            raise Unreachable("connection refused")
        return answer(*arguments, **options)

    agent.request = request
    assert (roll_out(agent)[0], agent.shares[-1]) == (code, share)


@pytest.mark.parametrize(
    "flag",
    [
        "-steps=", "-undo", "-steps=0,50", "-steps=50,10", "-steps=10,10", "-steps=10,101",
        "-steps=x", "-interval=1s", "-step-timeout=1m", "-min-requests=0", "-min-success=nan",
        "-max-error-increase=101", "-max-latency-ratio=0.5", "-latency-tolerance=-1s", "-abort",
        "-from=v2", "-from=v3", "-to=", "-to=v9", "-stale", "-format=xml", "another",
        "-warm-up=-1s",
    ],
)  # fmt: skip
def test_a_bad_flag_writes_nothing(roll_out, flag):
    agent = MemoryAgent(Traffic())
    assert (*roll_out(agent, flag), agent.shares) == (1, None, [])


def holding(agent, subset, until, **fields):
    """A caller keeps two connections to ``subset``. The leader is replaced meanwhile."""

    def report():
        row = next(iter(agent.rows.values()))
        agent.rows.setdefault(subset, row | {"Subset": subset}).update(Open=2, **fields)

    agent.events = dict.fromkeys(range(5, until, 5), report) | {11: agent.elect}
    return agent


@pytest.mark.parametrize(
    ("flags", "subset", "codes"), [(["-steps=100"], "v1", (0, 3)), ([], "v2", (2, 2))]
)
def test_a_switch_and_a_rollback_wait_for_the_connections(roll_out, flags, subset, codes):
    agent = holding(MemoryAgent(Traffic(v2=Version(errors=0.9))), subset, 30)
    code, result = roll_out(agent, *flags)
    assert (code, "Remaining" in result, agent.now) == (codes[0], False, 30)
    agent = holding(MemoryAgent(Traffic(v2=Version(errors=0.9))), subset, 999)
    code, result = roll_out(agent, *flags)
    assert (code, result["Remaining"]) == (codes[1], [{"Subset": subset, "Open": 2}])


def called(traffic):
    """An agent that already has a report of the calls to ``v1``."""
    agent = MemoryAgent(traffic)
    agent.sleep(5)
    return agent


@pytest.mark.parametrize("rate", [50, 0.2])
@pytest.mark.parametrize("new", [Version(errors=1), Version(errors=0, cancelled=1)])
def test_a_switch_is_rolled_back_if_no_call_succeeds(roll_out, new, rate):
    agent = called(Traffic(rate=rate, v2=new))
    code, result = roll_out(agent, "-steps=100")
    assert (code, result["Code"], agent.resolver["DefaultSubset"]) == (2, "no-success", "v1")


def test_a_switch_waits_for_calls_that_are_still_connecting(roll_out):
    agent = called(Traffic(v2=Version(hangs=1)))
    agent.events[26] = partial(agent.traffic.versions.update, v2=Version(errors=1))
    assert roll_out(agent, "-steps=100")[0] == 2


def test_an_election_does_not_hide_the_failures_after_a_switch(roll_out):
    agent = called(Traffic(v2=Version(errors=1)))
    agent.events[16] = agent.elect
    assert roll_out(agent, "-steps=100")[0] == 2


@pytest.mark.parametrize(
    ("traffic", "code"),
    [
        ({"rate": 0}, 0),
        ({"v2": Version(errors=0.5)}, 0),
        ({"v2": Version(hangs=1)}, 0),
        (dict.fromkeys(("v1", "v2"), Version(errors=0, cancelled=1)), 0),
        (dict.fromkeys(("v1", "v2"), Version(errors=1)), 3),
    ],
    ids=["quiet", "some errors", "open streams", "cancelled streams", "the old one failed too"],
)
def test_a_switch_stays_unless_the_old_version_is_known_to_be_better(roll_out, traffic, code):
    agent = called(Traffic(**traffic))
    assert (roll_out(agent, "-steps=100")[0], agent.resolver["DefaultSubset"]) == (code, "v2")


def test_a_last_step_is_rolled_back_if_no_call_succeeds(roll_out):
    agent = MemoryAgent(Traffic())
    agent.events[140] = partial(agent.traffic.versions.update, v2=Version(errors=1))
    assert (roll_out(agent)[0], agent.shares) == (2, [10, 50, 100, 0])


def test_connections_by_another_services_redirect_fail_no_switch(roll_out):
    held = [{"Subset": "v1", "Redirected": True, "Open": 2}]
    code, result = roll_out(holding(MemoryAgent(Traffic()), "v1", 999, OpenBy=held), "-steps=100")
    assert (code, result["Remaining"]) == (0, held)


@pytest.mark.parametrize(("gap", "expected"), [({"Truncated": True}, 3), ({"Uncounted": 1}, 0)])
def test_a_switch_is_not_confirmed_without_every_callers_reports(roll_out, gap, expected):
    agent = MemoryAgent(Traffic())
    agent.figures |= gap
    code, result = roll_out(agent, "-steps=100")
    assert (code, result["Remaining"], agent.resolver["DefaultSubset"]) == (expected, [], "v2")


def test_the_last_report_of_an_earlier_attempt_does_not_count(roll_out):
    def report_late():
        for name in ("Requests", "Failures"):
            agent.rows["v2"]["Total"][name] += 25

    agent = MemoryAgent(Traffic(v2=Version(errors=1)))
    assert roll_out(agent)[0] == 2
    agent.traffic.versions["v2"] = Version(errors=0)
    agent.events[agent.now + 4] = report_late
    assert roll_out(agent)[0] == 0


def test_the_largest_state_fits_a_meta_value():
    state = RolloutState(
        run="f" * 8,
        old="a" * 63,
        new="b" * 63,
        steps=tuple(range(101 - MAX_STEPS, 101)),
        step=100,
        before=(33.33, 33.33),
        created=False,
        implicit="old",
        baseline=Summary(*[2**62] * 4, (123.456789,) * 3, 2**62, 2**62),
        deadline=10**11,
    )
    assert max(map(len, at_step("api", None, state).meta.values())) <= MAX_META_VALUE
