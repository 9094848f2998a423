"""The parts of ``make release-check`` and of ``make soak``, in the order in which they start.

A program exits with 0 if it passed, and calls ``support.soak.cannot_run`` if it lacks something.
"""

from functools import partial

from long_runs.runner import Part

light = partial(Part, is_light=True)

SUITE = "-m long_runs.suite"
SERIAL = "--timeout 900 --cpu-times=20"
PARALLEL = f"{SERIAL} --dist loadfile --no-loadscope-reorder"
DATACENTERS = "-m soak.upgrade_datacenters"
STACKS = "-m containers --own --only"
TIMED_STORIES = "example labels host never-open"
"""The container stories that bound how long a start or a restart takes."""
NODE = "micromamba iptables iproute2 openssl curl root"
MIGRATION = "-m soak.migration --dwell"
NEMESIS = "-m support.nemesis --seed {seed} --thorough"
HOSTS_WITH_CONSUL = "nspawn debootstrap micromamba consul root"

RELEASE_CHECK = [
    Part("tests-alone", 570, f"{SUITE} fixed --pass=release-alone {SERIAL}"),
    Part("tables", 420, f"{SUITE} tables {PARALLEL} -n 3"),
    Part("compose-timed", 480, f"-m containers --only {TIMED_STORIES}", limit=2700),
    Part("chain", 210, "-m soak.chain --restarts 1 --replacements 1", "envoy nginx redis gunicorn"),
    Part("worst-inputs", 410, "-m bench.worst_inputs", "package_python", limit=1800),
    Part("worst-wire", 205, "-m bench.worst_wire", "package_python"),
    Part("large-state", 190, "-m bench.large_state", "package_python", limit=1800),
    light("tests", 1395, f"{SUITE} fixed --pass=release {PARALLEL} -n 2"),
    light("compose", 1250, f"-m containers --own --skip {TIMED_STORIES}", "root"),
    # Its first run also fetches three versions of Debian, and Python.
    light("hosts", 480, "-m soak.hosts", "nspawn debootstrap micromamba root", limit=2700),
    light(
        "rebuild", 210, "-m soak.hosts.rebuild", "nspawn debootstrap micromamba root", limit=2700
    ),
    light(
        "addresses",
        245,
        "-m soak.hosts.addresses",
        "nspawn debootstrap micromamba root",
        limit=2700,
    ),
    light(
        "own-host", 330, "-m soak.hosts.own_host", "nspawn debootstrap micromamba root", limit=2700
    ),
    light(
        "docker-host",
        420,
        "-m soak.hosts.docker_mesh",
        "nspawn debootstrap micromamba history root",
        limit=2700,
    ),
    light(
        "platforms",
        400,
        "-m soak.hosts.platforms",
        "nspawn debootstrap micromamba package_python rpm arm64 curl iproute2 root",
        limit=2700,
    ),
    # Consul corrects its catalog once a minute, so one run has hosts on both sides for longer.
    light("migration", 225, f"{MIGRATION} 40 finish", "consul"),
    light("migration-abort", 200, f"{MIGRATION} 10 abort-lictor abort-consul", "consul"),
    light("migration-finish", 300, f"{MIGRATION} 10 enroll finish-lictor finish-consul", "consul"),
    light("from-consul", 420, "-m soak.hosts.from_consul", HOSTS_WITH_CONSUL, limit=2700),
    light("stacks-generated", 400, f"{STACKS} generated", "root", limit=2700),
    light(
        "stacks-servers", 300, "-m containers --own --only servers", "micromamba root", limit=2700
    ),
    light("links", 550, "-m soak.links", "envoy iproute2"),
    light(
        "automation",
        170,
        "-m soak.hosts.automation",
        "nspawn debootstrap micromamba root",
        limit=2700,
    ),
    light("kubernetes", 780, "-m kube --only chart recovery", NODE, limit=3600),
    light("kubernetes-mesh", 900, "-m kube --only mesh", NODE, limit=3600),
    light("kubernetes-upgrade", 420, "-m kube --only upgrade", f"{NODE} history", limit=2700),
    light("rotations", 320, "-m soak.rotations", "envoy"),
    light("kubernetes-sync", 265, "-m soak.kubernetes_sync"),
    light("upgrade", 300, "-m soak.upgrade --only upgrade", "history"),
    light("upgrade-outdated", 90, "-m soak.upgrade --only outdated", "history"),
    light("upgrade-secondary-first", 120, f"{DATACENTERS} --first dc2 --servers 1", "history"),
    light("upgrade-primary-first", 180, f"{DATACENTERS} --first dc1", "history"),
    light("damaged-data", 200, "-m support.damage_sweep --sample 8"),
    # Long after `tests`, whose demo may take the default port of the agent.
    light("lowest", 340, "-m soak.lowest"),
    light("mutants", 250, "-m soak.mutants --jobs 1"),
    light("nomad", 260, "-m soak.nomad", "envoy oldest_envoy curl iptables root"),
    light("years", 100, "-m soak.years --servers 1"),
    light("adoption", 180, "-m soak.adoption", "history root"),
    light("ecosystem", 100, "-m soak.ecosystem"),
    light("locks", 150, "-m soak.locks"),
    light("small-install", 120, "-m soak.small_install", "history"),
    light("vault-ca", 120, "-m soak.vault_ca"),
    light("first-calls", 70, "-m soak.first_calls --jobs 6", "envoy"),
    light("spring", 60, "-m soak.spring", "maven", limit=900),
    light("sidecars", 45, "-m soak.sidecars"),
    light("go-client", 40, "-m soak.go_client", "go", limit=900),
    light("init-changes", 40, "-m soak.init_changes", "root"),
]

# A program that goes on after a fault prints a line that starts with FAILED, so that the fault
# counts even if the soak ends before the round does.
SOAK = [
    Part("simulations", 20, "-m soak --seed {seed} --seconds 12", weight=3),
    Part("dns", 10, "-m soak.dns --seed {seed} --packets 30000"),
    Part("dns-live", 10, "-m soak.dns_live --seed {seed} --packets 30000"),
    Part("incidents", 25, "-m soak --seed {seed} --incidents 4", weight=3),
    Part("tests", 20, f"{SUITE} random --timeout 1800", weight=8, limit=4000),
    Part("http-framing", 75, "-m soak.http_framing --seed {seed} --seconds 40", "atheris"),
    Part("dns-guided", 75, "-m soak.dns_guided --seed {seed} --seconds 40", "atheris"),
    Part("nemesis", 100, NEMESIS),
    Part("schema", 120, "-m soak.schema --seed {seed} --examples 3"),
    Part("damaged-data", 120, "-m support.damage_sweep --seed {seed} --sample 3"),
    Part("nemesis-five", 150, f"{NEMESIS} --servers 5"),
    Part("jobs", 500, "-m soak.jobs --jobs 6000", "envoy"),
    Part("live-move", 800, "-m soak.hosts.live_move", HOSTS_WITH_CONSUL, limit=2700),
    Part("gossip", 480, "-m bench.gossip --seed {seed} --out build/soak"),
]
