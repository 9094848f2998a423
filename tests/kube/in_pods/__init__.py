"""Programs that run in pods of the image ``stock``, as ``python3 -c SOURCE``."""

from pathlib import Path


def command(name: str, *arguments: str) -> list[str]:
    """The command that runs the program ``name`` of this folder."""
    return ["python3", "-u", "-c", Path(__file__).with_name(f"{name}.py").read_text(), *arguments]
