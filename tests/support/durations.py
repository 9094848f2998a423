"""The recorded seconds of the long test files, by pass. They decide only the order of files."""

import json

MIN_SECONDS = 5


def path_of(config):
    return config.rootpath / "tests/durations.json"


def recorded_durations(config):
    return json.loads(path_of(config).read_text()) if path_of(config).exists() else {}


def record_durations(config, seconds):
    """Replace the record of the pass that has just run."""
    long = {path: round(each) for path, each in seconds.items() if each >= MIN_SECONDS}
    passes = recorded_durations(config) | {config.option.only_pass: long}
    path_of(config).write_text(json.dumps(passes, indent=1, sort_keys=True) + "\n")
