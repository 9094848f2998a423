"""Helm's pre-delete hook, which fails while pods of the mesh run."""

from __future__ import annotations

import sys
from collections.abc import Sequence
from typing import Any, Final

from lictor.process.errors import Failure

from .mesh_pods import unfinished_pods

MAX_NAMED: Final = 20
STEPS: Final = """\
Without Lictor, these pods can neither make nor take calls. Take them out of the mesh first:

1. Give each pod template the annotation lictor.ignore: "true", one workload at a time.
   Begin with the services that are called, and end with their callers.
2. Remove the label lictor.mesh from the namespaces.
3. Run `helm uninstall` again.

To keep Lictor instead, run `helm rollback` to the last revision that `helm history` shows.
To uninstall all the same, add --no-hooks. New pods then start with open ports."""


def refusal(pods: Sequence[Any]) -> str | None:
    """Explain why the mesh's ``pods``, given as metadata, forbid an uninstall; else ``None``."""
    staying = (pod for pod in pods if "deletionTimestamp" not in pod)
    names = sorted(f"{pod['namespace']}/{pod['name']}" for pod in staying)
    if not names:
        return None
    if len(names) > MAX_NAMED:
        names[MAX_NAMED:] = [f"and {len(names) - MAX_NAMED} more"]
    listed = "".join(f"  {name}\n" for name in names)
    return f"Lictor is not uninstalled, because pods are in the mesh:\n\n{listed}\n{STEPS}"


if __name__ == "__main__":
    try:
        sys.exit(refusal(unfinished_pods()))
    except (Failure, OSError) as error:
        sys.exit(f"Lictor is not uninstalled, because the mesh's pods cannot be listed: {error}")
