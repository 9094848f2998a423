"""The nested parts of each kind of config entry, which decide what a block of HCL becomes.

``config write`` reads this table, because importing the entries' types would take longer than all
its other work. ``[x]`` is a list of x, ``{"*": x}`` a map to x, and any other dict an object with
those fields, in lower case. It is generated: ``PYTHONPATH=tests python -m support.entry_shapes``.
"""

from typing import Any, Final

SHAPES: Final[dict[str, Any]] = {
    "api-gateway": {
        "listeners": [
            {
                "tls": {"certificates": [{}]},
                "default": {"jwt": {"providers": [{"verifyclaims": [{}]}]}},
                "override": {"jwt": {"providers": [{"verifyclaims": [{}]}]}},
                "trustedproxies": {},
            }
        ],
        "status": {"conditions": [{"resource": {}}]},
        "meta": {"*": None},
        "verbatim": {"*": None},
    },
    "exported-services": {"services": [{"consumers": [{}]}], "meta": {"*": None}},
    "file-system-certificate": {"meta": {"*": None}},
    "http-route": {
        "parents": [{}],
        "rules": [
            {
                "filters": {
                    "headers": [{"add": {"*": None}, "set": {"*": None}}],
                    "urlrewrite": {},
                    "retryfilter": {"retrybudget": {}},
                    "timeoutfilter": {},
                    "jwt": {"providers": [{"verifyclaims": [{}]}]},
                    "requestredirect": {"path": {}},
                    "cors": {},
                    "ratelimit": {"perclient": {}},
                },
                "responsefilters": {"headers": [{"add": {"*": None}, "set": {"*": None}}]},
                "matches": [{"headers": [{}], "path": {}, "query": [{}]}],
                "services": [
                    {
                        "filters": {
                            "headers": [{"add": {"*": None}, "set": {"*": None}}],
                            "urlrewrite": {},
                            "retryfilter": {"retrybudget": {}},
                            "timeoutfilter": {},
                            "jwt": {"providers": [{"verifyclaims": [{}]}]},
                            "requestredirect": {"path": {}},
                            "cors": {},
                            "ratelimit": {"perclient": {}},
                        },
                        "responsefilters": {"headers": [{"add": {"*": None}, "set": {"*": None}}]},
                    }
                ],
            }
        ],
        "status": {"conditions": [{"resource": {}}]},
        "meta": {"*": None},
        "verbatim": {"*": None},
    },
    "ingress-gateway": {
        "tls": {"sds": {}},
        "listeners": [
            {
                "services": [
                    {
                        "meta": {"*": None},
                        "requestheaders": {"add": {"*": None}, "set": {"*": None}},
                        "responseheaders": {"add": {"*": None}, "set": {"*": None}},
                        "passivehealthcheck": {},
                        "tls": {"sds": {}},
                    }
                ],
                "tls": {"sds": {}},
            }
        ],
        "defaults": {"passivehealthcheck": {}},
        "meta": {"*": None},
        "verbatim": {"*": None},
    },
    "inline-certificate": {"meta": {"*": None}},
    "jwt-provider": {
        "jsonwebkeyset": {
            "local": {},
            "remote": {
                "retrypolicy": {"retrypolicybackoff": {}},
                "jwkscluster": {
                    "tlscertificates": {"cacertificateproviderinstance": {}, "trustedca": {}}
                },
            },
        },
        "locations": [{"header": {}, "queryparam": {}, "cookie": {}}],
        "forwarding": {},
        "cacheconfig": {},
        "meta": {"*": None},
    },
    "mesh": {
        "transparentproxy": {},
        "tls": {"incoming": {}, "outgoing": {}},
        "http": {"incoming": {"requestnormalization": {}}},
        "peering": {},
        "meta": {"*": None},
    },
    "proxy-defaults": {
        "config": {"*": None},
        "transparentproxy": {},
        "meshgateway": {},
        "expose": {"paths": [{}]},
        "accesslogs": {},
        "tracing": {},
        "envoyextensions": [
            {
                "arguments": {
                    "config": {
                        "grpcservice": {"target": {"service": {}}, "initialmetadata": [{}]},
                        "httpservice": {
                            "target": {"service": {}},
                            "authorizationrequest": {"allowedheaders": [{}], "headerstoadd": [{}]},
                            "authorizationresponse": {
                                "allowedupstreamheaders": [{}],
                                "allowedupstreamheaderstoappend": [{}],
                                "allowedclientheaders": [{}],
                                "allowedclientheadersonsuccess": [{}],
                                "dynamicmetadatafromheaders": [{}],
                            },
                        },
                        "withrequestbody": {},
                    },
                    "insertoptions": {},
                }
            }
        ],
        "failoverpolicy": {},
        "prioritizebylocality": {},
        "meta": {"*": None},
        "verbatim": {"*": None},
    },
    "service-defaults": {
        "meshgateway": {},
        "expose": {"paths": [{}]},
        "transparentproxy": {},
        "upstreamconfig": {
            "overrides": [{"limits": {}, "passivehealthcheck": {}, "meshgateway": {}}],
            "defaults": {"limits": {}, "passivehealthcheck": {}, "meshgateway": {}},
        },
        "destination": {},
        "envoyextensions": [
            {
                "arguments": {
                    "config": {
                        "grpcservice": {"target": {"service": {}}, "initialmetadata": [{}]},
                        "httpservice": {
                            "target": {"service": {}},
                            "authorizationrequest": {"allowedheaders": [{}], "headerstoadd": [{}]},
                            "authorizationresponse": {
                                "allowedupstreamheaders": [{}],
                                "allowedupstreamheaderstoappend": [{}],
                                "allowedclientheaders": [{}],
                                "allowedclientheadersonsuccess": [{}],
                                "dynamicmetadatafromheaders": [{}],
                            },
                        },
                        "withrequestbody": {},
                    },
                    "insertoptions": {},
                }
            }
        ],
        "ratelimits": {"instancelevel": {"routes": [{}]}},
        "meta": {"*": None},
        "verbatim": {"*": None},
    },
    "service-intentions": {
        "meta": {"*": None},
        "sources": [
            {
                "permissions": [
                    {"http": {"header": [{}]}, "jwt": {"providers": [{"verifyclaims": [{}]}]}}
                ],
                "legacymeta": {"*": None},
            }
        ],
        "jwt": {"providers": [{"verifyclaims": [{}]}]},
    },
    "service-resolver": {
        "subsets": {"*": {}},
        "redirect": {},
        "failover": {"*": {"targets": [{}], "policy": {}}},
        "loadbalancer": {
            "ringhashconfig": {},
            "leastrequestconfig": {},
            "hashpolicies": [{"cookieconfig": {}}],
        },
        "prioritizebylocality": {},
        "meta": {"*": None},
    },
    "service-router": {
        "routes": [
            {
                "match": {"http": {"header": [{}], "queryparam": [{}]}},
                "destination": {
                    "requestheaders": {"add": {"*": None}, "set": {"*": None}},
                    "responseheaders": {"add": {"*": None}, "set": {"*": None}},
                    "mirror": {},
                    "fault": {"delay": {}, "abort": {}},
                    "retrybudget": {},
                },
            }
        ],
        "meta": {"*": None},
    },
    "service-splitter": {
        "splits": [
            {
                "requestheaders": {"add": {"*": None}, "set": {"*": None}},
                "responseheaders": {"add": {"*": None}, "set": {"*": None}},
            }
        ],
        "meta": {"*": None},
    },
    "tcp-route": {
        "parents": [{}],
        "services": [{}],
        "status": {"conditions": [{"resource": {}}]},
        "meta": {"*": None},
    },
    "terminating-gateway": {"services": [{}], "meta": {"*": None}},
}
