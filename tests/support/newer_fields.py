"""Removes from a response what later versions of Consul added, to compare it with 1.8.7's."""

from support.error_wording import without_denial_details

NEWER_HEADERS = {
    "X-Consul-Default-Acl-Policy",
    "X-Consul-Query-Backend",
    "X-Consul-Results-Filtered-By-Acls",
    "X-Lictor-Error",
    "X-Lictor-Outcome",
    "X-Lictor-Warnings",
}

VERSIONS = {"1.22.0": "1.8.7", "1.22.0:": "1.8.7:"}
"""The reported version, and the gossip tag that has it."""

NEWER_FIELDS = (
    (
        {"ACLsEnabled"},
        {"DefaultIntentionPolicy", "AutoReloadConfig", "GRPCTLSAddrs", "GRPCTLSPort", "TLS"},
    ),
    ({"consul-network-segment"}, {"consul-version"}),
    ({"CheckID", "Definition"}, {"Interval", "Timeout", "ExposedPort"}),
    ({"Service", "EnableTagOverride"}, {"Datacenter"}),
    ({"ReplicationType"}, {"LastErrorMessage"}),
    ({"NodeName", "Revision", "Server"}, {"PrimaryDatacenter", "BuildDate"}),
    ({"LeafCertTTL", "RotationPeriod"}, {"RootCertTTL"}),
    ({"StartNode"}, {"Default", "AutoVirtualIPs", "ManualVirtualIPs", "ServiceMeta"}),
    ({"Subset", "SNI"}, {"ConnectTimeout"}),
    ({"Kind", "Name", "MeshGateway"}, {"TransparentProxy"}),
)
"""The fields by which an object is recognized, and the fields that it has gained."""


def _is_read_only_policy(item):
    return isinstance(item, dict) and item.get("Name") == "builtin/global-read-only"


def _as_listed(item):
    """An item of a list of tokens or auth methods, without what the lists have gained."""
    if not isinstance(item, dict) or not ("AccessorID" in item or {"Name", "Type"} <= item.keys()):
        return item
    newer = {"SecretID", "MaxTokenTTL", "TokenLocality"}
    return {key: value for key, value in item.items() if key not in newer}


def _without_default_namespace(route):
    """Consul 1.8 gives the destination of a route with methods a namespace; later ones do not."""
    has_methods = "Methods" in ((route.get("Match") or {}).get("HTTP") or {})
    if not has_methods or (route.get("Destination") or {}).get("Namespace") != "default":
        return route
    rest = {key: item for key, item in route["Destination"].items() if key != "Namespace"}
    return route | {"Destination": rest}


def as_in_1_8(value):
    """The JSON ``value`` without newer fields, and without the details of denials."""
    if isinstance(value, list):
        return [as_in_1_8(_as_listed(item)) for item in value if not _is_read_only_policy(item)]
    if isinstance(value, str):
        return VERSIONS.get(value) or without_denial_details(value)
    if not isinstance(value, dict):
        return value
    if "Destination" in value and isinstance(value.get("Match"), dict):
        value = _without_default_namespace(value)
    newer = {name for marks, names in NEWER_FIELDS if marks <= value.keys() for name in names}
    return {key: as_in_1_8(item) for key, item in value.items() if key not in newer}
