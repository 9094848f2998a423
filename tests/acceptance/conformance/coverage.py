"""Which cells of the table exist, and which of them run only before a release.

A row is named without ``test_``, and one of its cases as ``row[case]``. A new row runs in CI in
every column unless it is listed here.
"""

API, INGRESS = "api-gateway", "ingress-gateway"
TERMINATING, MESH = "terminating-gateway", "mesh-gateway"
GATEWAYS = {API, INGRESS, TERMINATING, MESH}
EDGE_GATEWAYS = {API, INGRESS}
ENVOY_SIDECARS = {"envoy>envoy", "built-in>envoy", "envoy>built-in"}

ASGI = "built-in>asgi"

AUTHORIZATION = {
    "the_target_arrives_as_it_was_written",
    "path_permissions_match_the_normalized_path",
    "no_header_overrides_what_permissions_match_on",
    "the_mesh_entry_normalizes_requests",
    "the_callers_identity_is_forwarded_unless_sanitized",
    "a_rate_limit_holds_for_the_whole_instance",
    "a_required_authorizer_is_never_bypassed",
    "a_jwt_is_required_from_under_load_and_explained",
    "a_valid_token_passes_while_its_requirement_comes_and_goes",
    "a_jwt_of_the_whole_entry_follows_a_remote_key_set",
    "the_mesh_entry_sets_tls_versions_and_cipher_suites",
    "a_deny_ends_the_denied_streams_and_no_others",
}
WITHOUT_A_DRAIN = {
    "a_restart_of_an_agent_costs_nothing",
    "unrelated_intentions_and_settings_cost_nothing",
}
ONLY = {ASGI: AUTHORIZATION | WITHOUT_A_DRAIN}
"""The columns that have only some rows. A native callee has no proxy for the others to test."""

BALANCING = {
    "a_hash_keeps_a_key_on_one_instance",
    "a_hash_of_the_source_address",
    "one_source_address_stays_on_one_instance",
    "a_generated_cookie_keeps_a_client_on_its_instance",
    "the_nearest_locality_is_preferred_while_it_is_healthy",
}
WITH_FURTHER_SIDECARS = {
    "unix_sockets_on_both_sides",
    "a_sidecar_without_an_address_of_its_own_is_reached_over_ipv6",
    "max_inbound_connections_holds_across_workers",
}
TIMEOUTS = {
    "a_request_timeout_covers_the_whole_response",
    "an_idle_timeout_ends_only_a_silent_request",
}
COUNTED = {
    "traffic_and_denials_are_reported",
    "traffic_counts_are_within_one_percent_of_what_was_sent",
}
GIVEN_UP = "a_call_that_was_given_up_fails_at_its_path"

EXEMPT = [
    ("the row is about two sidecars", GATEWAYS, {GIVEN_UP}),
    (
        "the row adds an upstream to the caller, and a gateway's registration has none",
        EDGE_GATEWAYS,
        WITH_FURTHER_SIDECARS,
    ),
    (
        "the row has a caller and callees of its own, with no gateway between them",
        GATEWAYS,
        COUNTED,
    ),
    (
        "a gateway in between chooses the instance, and one at the edge has no upstream to add",
        GATEWAYS,
        {"a_stopped_application_is_avoided"},
    ),
    (
        "the row is about the listeners of the callee's sidecar, and it has none",
        {TERMINATING},
        {
            *WITH_FURTHER_SIDECARS,
            "an_exposed_path_is_served_in_plaintext_and_nothing_else",
            "the_agent_runs_an_exposed_check_through_the_proxy",
            "a_permissive_service_accepts_plaintext_until_it_is_strict_again",
            "the_mesh_entry_sets_tls_versions_and_cipher_suites",
        },
    ),
    (
        "each gateway serves every instance, so none is the last one before a failover",
        {TERMINATING},
        {"sigterm_to_the_last_proxy_before_a_failover_costs_nothing"},
    ),
    (
        "a linked service's RateLimits do not apply (docs/reference/gateways.md)",
        {TERMINATING},
        {"a_rate_limit_holds_for_the_whole_instance"},
    ),
    (
        "the gateway sees only the calling proxy's address, and the write warns (data-planes.md)",
        {TERMINATING},
        {"a_hash_of_the_source_address"},
    ),
    (
        "the row calls an HTTP service over TCP, and a listener must have its service's protocol",
        {INGRESS},
        {
            "instances_get_their_registered_weights[tcp]",
            "a_rate_limit_holds_for_the_whole_instance",
            "the_header_limit_can_be_raised_and_lowered",
            "the_mesh_entry_sets_tls_versions_and_cipher_suites",
            "a_hash_of_the_source_address",
        },
    ),
    (
        "an http-route has no mirrors and no faults",
        {API},
        {"a_mirror_gets_a_copy_whose_response_is_discarded", "faults_are_injected"},
    ),
    (
        "the row has a CaseInsensitive match, which an http-route lacks",
        {API},
        {"a_prefix_is_rewritten_for_every_kind_of_match"},
    ),
    (
        "the gateway cannot read requests, and chooses the instance for a whole connection",
        {MESH},
        {*BALANCING, "instances_get_their_registered_weights"},
    ),
    (
        "the column has no mesh gateway",
        {*GATEWAYS, *ENVOY_SIDECARS, "built-in>built-in", "node-proxy"} - {MESH},
        {"a_drain_of_mesh_gateways_costs_no_short_request"},
    ),
]
"""A reason, the columns for which it holds, and the rows that are not collected for those."""

DEFECTS = []
"""Cells that should pass and do not. They run as expected failures."""

BY_CALLER = {
    "routes_match_on_every_attribute",
    "a_prefix_is_rewritten_for_every_kind_of_match",
    "routes_and_splits_change_headers",
    "splits_to_one_subset_have_their_own_headers",
    "header_values_have_variables",
    "a_request_is_retried_with_its_body",
    "retries_have_a_budget",
    "a_mirror_gets_a_copy_whose_response_is_discarded",
    "faults_are_injected",
}
"""The rows that the caller's proxy decides alone."""
BY_ROUTER = {
    *BALANCING,
    "a_deploy_costs_nothing",
    "instances_get_their_registered_weights",
    "a_splitter_divides_by_weight",
    "an_empty_subset_fails_over",
    *TIMEOUTS,
}
"""Those that the caller's proxy decides, and also a gateway that routes the request again."""
BY_CALLEE = {
    "the_agent_runs_an_exposed_check_through_the_proxy",
    "the_header_limit_can_be_raised_and_lowered",
    "max_inbound_connections_holds_across_workers",
}
"""Those that the callee's proxy decides alone."""
BY_EACH_SIDECAR = {
    GIVEN_UP,
    *COUNTED,
    *WITHOUT_A_DRAIN,
    "unix_sockets_on_both_sides",
    "a_sidecar_without_an_address_of_its_own_is_reached_over_ipv6",
    "sigterm_to_the_callers_proxy_lets_open_streams_finish",
    "access_logs_are_written_in_the_given_format",
}
"""Those in which a proxy does its part whatever its peer is. Both sides decide all other rows."""
BY_WORKERS = {
    GIVEN_UP,
    "traffic_counts_are_within_one_percent_of_what_was_sent",
    "a_stopped_application_is_avoided",
    "every_behaviour_changes_under_load_without_a_failed_request",
}
"""Further rows that depend only on request handling, which a node proxy shares with a sidecar."""

ONE_SIDED = BY_CALLER | BY_ROUTER | BY_CALLEE
AT_THE_EDGE = {
    "routes_match_on_every_attribute",
    "a_splitter_divides_by_weight",
    "a_hash_keeps_a_key_on_one_instance",
    "the_nearest_locality_is_preferred_while_it_is_healthy",
    "a_deploy_costs_nothing",
}
"""A gateway at the edge compiles a chain as a sidecar does. These rows show that it uses it all."""
REPEATED = {
    "built-in>envoy": ONE_SIDED | BY_EACH_SIDECAR,
    "envoy>built-in": ONE_SIDED | BY_EACH_SIDECAR,
    "node-proxy": ONE_SIDED | BY_WORKERS,
    API: (BY_CALLEE | BY_ROUTER) - AT_THE_EDGE - TIMEOUTS,
    INGRESS: ONE_SIDED - AT_THE_EDGE,
    TERMINATING: BY_CALLER,
    MESH: BY_CALLER | BY_CALLEE | TIMEOUTS | WITH_FURTHER_SIDECARS,
}
"""The cells with the marker ``release``: ``built-in>built-in`` or ``envoy>envoy`` runs the same
row on the same code."""


def reason(table, column, names):
    """The reason that ``table`` has for the row with these ``names``; empty if it has none."""
    return next((why for why, columns, rows in table if column in columns and names & rows), "")


def exists(column, names):
    """Whether the table has this cell."""
    return not reason(EXEMPT, column, names) and bool(names & ONLY.get(column, names))


def is_repeated(column, names):
    """Whether CI leaves this cell to ``make release-check``. It runs all of authorization."""
    return bool(names & REPEATED.get(column, set())) and not names & AUTHORIZATION
