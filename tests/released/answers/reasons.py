"""Why answers differ from a release's. Only a correction may add a reason; see "Releasing".

The patterns are searched in lines of the form ``COMMIT MODE CALLER: REQUEST => DIFFERENCE``.
"""

REASONS = {
    "A skipped configuration file could leave the ACLs off.": [
        r" validate agent.hcl acl.conf => .status is 1 ",
    ],
    "A token that only reads a key got the values that the key no longer has.": [
        r" mixed: GET /v1/lictor/history/kv/a/x => .status is 403 ",
    ],
    "Another name of proxy-defaults destroyed the global entry.": [
        r'PUT /v1/config {"Kind": "proxy-defaults", "Name": "web".* => .status is 500 ',
        r"DELETE /v1/config/proxy-defaults/web => .status is 500 ",
    ],
    "A policy that said deny and then write granted write.": [
        r'PUT /v1/acl/policy {"Name": "twice".* => .status is 500 ',
    ],
    "0.4.0 hid the names of services from tokens that 0.3.0 gave them to.": [
        r"^98bc20ab 1.22 (mixed|services): GET /v1/catalog/services =>",
    ],
    "A filter could probe hidden nodes.": [
        r"^d5565948 \S+ (mixed|services): GET /v1/catalog/services\?filter\S+ => .body has 0 ",
    ],
    "A wildcard published services outside the mesh.": [
        r"^d5565948 1.22 .* GET /v1/(catalog/gateway-services/(in|gi)|health/ingress/gh) => .body",
    ],
    "Under the name lictor, -keys made kv get ignore -recurse.": [
        r": lictor kv get -keys -recurse => .stdout.\w/ is missing",
    ],
    "0.4.0 changed these to today's Consul's, and its answers are released too.": [
        r"^d5565948 1.22 .* /v1/operator/keyring .*=> .status is 403 instead of 500",
        r'^d5565948 1.22 .*{"SourceNS": "x".* => .status is 400 ',
        r"^d5565948 1.22 .* => .*Description.*Master Token",
        r"^d5565948 .*: consul kv get -keys -recurse => .stdout.\w/ is missing",
        r"^d5565948 .*: consul acl token list => .stdout.Legacy",
    ],
}
