"""Answers without what differs between two runs, and without the wording of errors."""

import json
import re

from support.cases.acl_matrix import STATUS_ALONE
from support.differential import UNORDERED, Masks
from support.error_wording import gist, without_wording

MEASURED = re.compile(
    r"/v1/(agent/(metrics|host)|coordinate/nodes|operator/autopilot/(health|state)"
    r"|internal/federation-states|snapshot)|/debug/"
)
"""Paths whose whole body depends on the machine or on the moment."""
BY_NAME = re.compile(r"/v1/(catalog/services|agent/(services|checks))\b")
"""Paths that return a map of records. Another key there is not an added field."""
BY_RANDOM_ID = re.compile(r"/v1/(query|session/(list|node/\w+)|acl/(tokens|roles|list))(\?|$)")
LATER = {"consul-virtual", "AutoVirtualIPs", "Coord", "Stats"}
"""Fields that background tasks write."""
GENERATED = re.compile(r"(Index|Hash|LTime|[Cc]ontact|Contenthash|^Age|^Version)$")
PRINTED = re.compile(r"\d{4}-\d\d-\d\d \d\d:\S+( \+0000)?( UTC)?|(?<=Index)\W+\d+")
"""Times and indexes in the output of commands."""


class _Unnumbered(Masks):
    """Numbering would make every answer depend on all earlier ones."""

    def name(self, kind, value):
        return f"<{kind}>"

    def value(self, value, name=""):
        if isinstance(value, dict):
            value = {key: part for key, part in value.items() if key not in LATER}
            if "TaggedAddresses" in value or "ServiceTaggedAddresses" in value:
                value = {key: part for key, part in value.items() if not _is_virtual(key, part)}
        if GENERATED.search(name) and name != "OpIndex" and name != "LockIndex":
            return type(value).__name__
        return super().value(value, name)


def _is_virtual(key, addresses):
    return key.endswith("TaggedAddresses") and set(addresses or ()) <= LATER


MASKS = _Unnumbered(free_indexes=True)


def of_response(path, received):
    headers = {name: value for name, value in received.headers if name not in UNORDERED}
    headers.pop("X-Lictor-Warnings", None)
    answer = {"status": received.status, "headers": MASKS.value(headers)}
    if MEASURED.match(path):
        return {"is_denied": received.status == 403, "exists": received.status != 404}
    try:
        body = MASKS.value(without_wording(json.loads(received.body)))
    except ValueError:
        text = received.body.decode(errors="replace")
        return answer | {"body": gist(text) if received.status >= 400 else MASKS.text(text)}
    if path in STATUS_ALONE:
        body = _types(body)
    elif BY_NAME.match(path):
        body = list(map(list, body.items()))
    elif BY_RANDOM_ID.match(path) and isinstance(body, list):
        body.sort(key=lambda row: json.dumps(row, sort_keys=True))
    return answer | {"body": body}


def _types(value):
    if isinstance(value, dict):
        return {key: _types(part) for key, part in value.items()}
    if isinstance(value, list):
        return list(map(_types, value))
    return "number" if type(value) in {int, float} else type(value).__name__


def of_command(code, stdout):
    """The lines of a text count as fields, so that a release may add one."""
    try:
        shown = MASKS.value(json.loads(stdout))
    except ValueError:
        lines = PRINTED.sub(" <generated>", MASKS.text(stdout)).splitlines()
        shown = {" ".join(line.split()): True for line in lines if line.strip()}
    return {"status": code, "stdout": shown}
