"""Requests that can be read in several ways, and permissions and rewrites that they bear on."""

import re
from urllib.parse import unquote

from .raw_http import Sent

FRAGMENTS = (
    *("/", "/", "/", "/", "admin", "Admin", "api", "v1", "x", ".", "..", "..", "%2e", "%2E%2e"),
    *("%61", "%2F", "%2f", "%5c", "\\", ";", "%3b", "%25", "%252e", "%3A", ":", "%20", "{", "%7b"),
    *("%c3%ab", "%C3%AB", "~", "%7E", "%", "%00", "-"),
)
PATHS = ("/", "/admin", "/admin/", "/api/v1", "/a%3Ab", "/zoë", "/%61pi")
SENT_PATHS = ("/", "/admin", "/admin/", "/api/v1", "/a%3Ab", "/a:b", "/zo%c3%ab", "/api")
QUERIES = ("", "", "", "?", "?next=/../admin", "?a=1&a=%2F")
NAMES = ("x-role", "x-role", "X-Role", "x-team", "User-Agent", "accept")
VALUES = ("admin", "admin", "Admin", "user", "user", "zoë", "ZOË", "user,admin", "admin , x", "")
VALUES += (",", "\udcffadmin", "zo\udceb", "\u212aid", "kid", "user-1")
HOSTS = ("db.test", "db.test", "db.test", "DB.test", "db.test:80", "db.test.", "other.test")
CONDITIONS = (
    *({"Present": True}, {"Exact": "admin"}, {"Exact": "user,admin"}, {"Exact": "zoë"}),
    *({"Exact": each, "IgnoreCase": True} for each in ("ADMIN", "zoë", "kid")),
    *({"Prefix": "user"}, {"Suffix": "min"}, {"Contains": "ë"}),
    {"Contains": "DM", "IgnoreCase": True},
    *({"Regex": each} for each in ("^admin$", ".*admin.*", "zo.", "(?i)zoë", "x*")),
)
PSEUDO = (
    {"Name": ":authority", "Exact": "db.test"},
    {"Name": "Host", "Suffix": ".test"},
    {"Name": ":method", "Exact": "DELETE"},
    {"Name": ":path", "Contains": "admin"},
    {"Name": "X-User", "Present": True},
)
PREFIXES = ("/static", "/static/", "/s", "/static/.", "/a%3Ab")
REWRITES = ("/public/", "/public", "/public/a/", "/public/.", "/public/a.")


def a_permission(rng):
    http = rng.choice(
        [
            {"PathExact": rng.choice(PATHS)},
            {"PathPrefix": rng.choice(PATHS)},
            {"PathRegex": rng.choice(("/admin(/.*)?", "/[a-z/]+", ".*%C3%AB.*"))},
            *({}, {}, {}),
        ]
    )
    if not http or rng.random() < 0.2:
        conditions = [{"Name": rng.choice(NAMES)} | rng.choice(CONDITIONS) for _ in range(4)]
        chosen = rng.sample([*conditions, rng.choice(PSEUDO)], rng.choice([1, 1, 2]))
        http["Header"] = [each | {"Invert": rng.random() < 0.3} for each in chosen]
    if rng.random() < 0.2:
        http["Methods"] = rng.sample(["GET", "POST", "DELETE"], 2)
    return {"Action": rng.choice(["allow", "deny"]), "HTTP": http}


def some_permissions(rng):
    found = [a_permission(rng) for _ in range(rng.randint(1, 3))]
    return found + [{"Action": "allow", "HTTP": {"Methods": ["GET", "POST"]}}] * rng.randint(0, 1)


def a_tail(rng):
    return "".join(rng.choices(FRAGMENTS, k=rng.randint(0, 5)))


def a_request(rng):
    path = rng.choice(SENT_PATHS) + (a_tail(rng) if rng.random() < 0.4 else "")
    headers = [(rng.choice(NAMES), rng.choice(VALUES)) for _ in range(rng.randint(0, 4))]
    if rng.random() < 0.15:
        odd = [("x_role", "admin"), ("X-User", "mine"), ("x_user", "mine")]
        headers.append(rng.choice([*odd, ("Connection", "x-role")]))
    method = rng.choice(["GET", "GET", "POST", "DELETE"])
    return Sent(path + rng.choice(QUERIES), tuple(headers), method, host=rng.choice(HOSTS))


def a_request_below(rng, prefix):
    start = rng.choice([prefix] * 4 + [prefix.replace("s", "%73"), f"/x/..{prefix}", f"/{prefix}"])
    return start + a_tail(rng) + rng.choice(QUERIES)


def has_dot_segment(target):
    """Whether the most lenient application finds one."""
    path = unquote(unquote(target.partition("?")[0]))
    return any(each.partition(";")[0] in {".", ".."} for each in re.split(r"[/\\]", path))
