"""The names that releases have offered, in lists that ``python -m released COMMIT`` generates."""

from pathlib import Path

FOLDER = Path(__file__).parent


def recorded(kind):
    """The released names of ``kind``: for each subject, such as a command, its details."""
    lines = (FOLDER / f"{kind}.txt").read_text(encoding="utf-8").splitlines()
    rows = (line.partition("\t") for line in lines)
    return {subject: set(details.split()) for subject, _, details in rows}


def is_internal(subject):
    """Whether a Python name is one that no further release may offer. Settings are not."""
    is_setting = subject.startswith("lictor.registry.config:AgentConfig")
    return subject.startswith(("lictor.registry", "lictor.cli.", "lictor.cli:")) and not is_setting


def missing(released, current):
    """The subjects and details of ``released`` that ``current`` lacks."""
    lost = [subject for subject in released if subject not in current]
    for subject in released.keys() & current.keys():
        lost += [f"{subject}: {each}" for each in released[subject] - set(current[subject])]
    return sorted(lost)
