"""Config entries from a seed: valid ones that use many fields, with a few values made awkward.

Addresses, ports and paths are the test's own, or invalid. Escape hatches and Lua are left out:
their content is Envoy's own configuration.
"""

from __future__ import annotations

import base64
import json
import re
from datetime import UTC, datetime
from functools import cache

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, rsa

from lictor.connect.discovery.envoy_operators import ARGUMENTS
from lictor.registry.config_entries.mesh import CIPHER_SUITES, VERSIONS
from lictor.registry.config_entries.routing import RETRY_ON

TEXTS = [
    "", " ", "a b", "A", "*", "**", "*.", "*.*", "a.*", "*a", ".", "a.", ":", ":80", ":path",
    ":authority", "host", "Host", "a\nb", "a\rb", "a\0b", "a\tb", "\x7f", "é", "/é", "é" * 600,
    "a" * 300, "/" + "a" * 17_000, "%", "%%", "%CLIENT_IP%", "/%zz", "/a?b", "/a#b", "//", "/..",
    "(", "[", "\\", "+", "(?=a)", "\\1", "a{1001}", "(a{99}){9}", "\\pL{99}", "\\C", "a,b", "a;b",
    '"', "a.test", "A.test:80", "*.test", "[::1]", "::1", "x-envoy-retry-on", "content-length",
]  # fmt: skip
NUMBERS = [0, 1, 2, -1, 99, 101, 600, 1023, 8193, 2**23, 2**31, 2**32 - 1, 2**32, 2**63 - 1]
PORTS = [0, -1, 65536, 2**32]
DURATIONS = ["0s", "1ns", "999us", "1ms", "-1s", "-1ns", "1h", "2562047h"]
DURATION = re.compile(r"[0-9]+m?s")
ARGUMENT_TEXTS = [
    "", "a", "a?b", "a?b?c", "a b", ":path", "é", "a:b", ":", "a:PLAIN", "a:FIELD:b", "24", "%n",
    "%Y", "%-3En", '["a"]', "[1]", "NQ", "WQ:ORIG", "NUMBER", "ORIG", "ROUTE:a", "a:b:ms",
    "SNI_ONLY:HOST", "ALLOW_WHITESPACES", "a.b['c'] == 1 ? 'x' : d", "a.in", "a+", "f(a)",
    '{"operators": ["PROTOCOL", {"command": "REQ", "param": "a"}]}', '{"operators": ["REQ"]}',
]  # fmt: skip


class Fixed(str):
    """A text that is not replaced."""

    __slots__ = ()


def operators():
    """Every operator of Envoy with every argument, with and without a length."""
    return [
        f"%{name}{argument}{length}%"
        for name in ARGUMENTS
        for argument in ("", *(f"({each})" for each in ARGUMENT_TEXTS))
        for length in ("", ":3")
    ]


@cache
def key_pairs():
    """Certificates with their keys, as PEM; some are of kinds that Envoy refuses."""
    curves = (ec.SECP256R1, ec.SECP384R1, ec.SECP521R1, ec.SECP224R1, ec.SECP256K1)
    keys = [ec.generate_private_key(each()) for each in curves]
    keys += [rsa.generate_private_key(65537, bits) for bits in (1024, 2048)]
    keys.append(ed25519.Ed25519PrivateKey.generate())
    named = x509.Name([x509.NameAttribute(x509.NameOID.COMMON_NAME, "a.test")])
    pem, plain = serialization.Encoding.PEM, serialization.NoEncryption()
    staple = x509.TLSFeature([x509.TLSFeatureType.status_request])
    found = []
    for key, name, extensions in [
        *((each, named, ()) for each in keys),
        (keys[0], x509.Name([]), ()),
        (keys[0], named, (staple,)),
    ]:
        start, end = (datetime(year, 1, 1, tzinfo=UTC) for year in (2020, 2120))
        builder = x509.CertificateBuilder(named, name, key.public_key(), 1, start, end)
        for each in extensions:
            builder = builder.add_extension(each, critical=False)
        certificate = builder.sign(keys[0], hashes.SHA256()).public_bytes(pem).decode()
        private = key.private_bytes(pem, serialization.PrivateFormat.PKCS8, plain).decode()
        found.append((certificate, private))
    return found


class Entries:
    """Generates the entries of ``services``, and of the gateways in front of and behind them."""

    def __init__(self, rng, services, ports, directory):
        """``ports`` are nine free ones; nothing listens on the last."""
        self.rng, self.services, self.ports, self.directory = rng, services, ports, directory
        self.certificate, self.key = (directory / "cert.pem", directory / "key.pem")
        for path, text in zip((self.certificate, self.key), key_pairs()[0], strict=True):
            path.write_text(text)

    def slots(self):
        """The kind and name of each entry, with its generator; those that others need first."""
        each = {
            "jwt-provider": self.provider,
            "service-defaults": self.defaults,
            "service-resolver": self.resolver,
            "service-splitter": self.splitter,
            "service-router": self.router,
            "service-intentions": self.intentions,
            "inline-certificate": self.inline_certificate,
            "http-route": self.http_route,
        }
        return [
            ("mesh", "mesh", self.mesh),
            ("proxy-defaults", "global", self.proxy_defaults),
            *((kind, name, make) for kind, make in each.items() for name in self.services),
            ("file-system-certificate", "files", self.file_certificate),
            ("tcp-route", "raw", self.tcp_route),
            ("api-gateway", "api", self.api_gateway),
            ("ingress-gateway", "ingress", self.ingress),
            ("terminating-gateway", "terminating", self.terminating),
            ("exported-services", "default", self.exported),
        ]

    def awkward(self, document):
        """``document`` with up to three values replaced or repeated."""
        for _ in range(self.pick(0, 1, 1, 2, 3)):
            if places := list(_places(document)):
                self._replace(*self.rng.choice(places))
        return document

    def _replace(self, holder, key):
        value = holder[key]
        if isinstance(value, list):
            holder[key] = value + value[:1]
        elif isinstance(value, dict):
            holder[key] = {self.pick(*TEXTS): "a"} if key in {"Add", "Set"} else {}
        elif isinstance(value, int):
            holder[key] = self.rng.choice(PORTS if str(key).endswith("Port") else NUMBERS)
        else:
            holder[key] = self.rng.choice(DURATIONS if DURATION.fullmatch(value) else TEXTS)

    def pick(self, *values):
        return self.rng.choice(values)

    def some(self, **fields):
        return {name: value for name, value in fields.items() if self.rng.random() < 0.6}

    def one(self, **fields):
        return dict([self.pick(*fields.items())])

    def service(self):
        return self.pick(*self.services)

    # -- parts -------------------------------------------------------------------------------------

    def operator(self):
        argument = self.pick("", "", "", f"({self.pick(*ARGUMENT_TEXTS)})")
        return self.pick("%REQ(a):3%", "%PROTOCOL%", f"%{self.pick(*ARGUMENTS)}{argument}%")

    def headers(self):
        value = self.pick("a", "5%", "a", "a", f"a {self.operator()}")
        return self.some(Add={"x-a": value}, Set={"x-b": "b"}, Remove=["x-c"])

    def modifiers(self):
        return self.some(RequestHeaders=self.headers(), ResponseHeaders=self.headers())

    def path(self):
        return self.one(PathExact="/a", PathPrefix="/a", PathRegex="/a.*")

    def conditions(self):
        header = self.one(Present=True, Exact="a", Prefix="a", Suffix="a", Regex="a+")
        return self.some(
            Header=[{"Name": "x-a", **header, **self.some(Invert=True)}], Methods=["GET"]
        )

    def retries(self):
        return self.some(
            NumRetries=2, RetryOn=[self.pick(*sorted(RETRY_ON))], RetryOnStatusCodes=[503],
            RetryOnConnectFailure=True,
        )  # fmt: skip

    def timeouts(self):
        return self.some(RequestTimeout="5s", IdleTimeout="5s")

    def tls(self, prefix="TLS"):
        low, high = sorted(self.rng.choices(VERSIONS, k=2))
        suites = self.rng.sample(sorted(CIPHER_SUITES), 2)
        return self.some(
            **{f"{prefix}MinVersion": low, f"{prefix}MaxVersion": high}, CipherSuites=suites
        )

    def limits(self):
        return self.some(MaxConnections=9, MaxPendingRequests=9, MaxConcurrentRequests=9)

    def ejection(self):
        check = self.some(
            Interval="5s", MaxFailures=3, EnforcingConsecutive5xx=50, MaxEjectionPercent=50,
            BaseEjectionTime="5s",
        )  # fmt: skip
        return self.some(PassiveHealthCheck=check)

    def bucket(self, rate=5):
        return {"RequestsPerSecond": rate, **self.some(RequestsMaxBurst=9)}

    def jwt(self):
        claims = self.some(VerifyClaims=[{"Path": ["a", "b"], "Value": "c"}])
        return {"Providers": [{"Name": self.service(), **claims}]}

    def extension(self):
        target = {
            "Target": {"URI": Fixed(f"127.0.0.1:{self.ports[-1]}"), **self.some(Timeout="1s")}
        }
        header = [{"Key": "x-a", "Value": self.pick("a", self.operator())}]
        matcher = [self.one(Exact="a", Prefix="a", Suffix="a", Contains="a", SafeRegex="a+")]
        http = self.some(
            PathPrefix="/a",
            AuthorizationRequest=self.some(AllowedHeaders=matcher, HeadersToAdd=header),
            AuthorizationResponse=self.some(AllowedUpstreamHeaders=matcher),
        )
        grpc = self.some(Authority="a", InitialMetadata=header)
        config = self.one(GrpcService=target | grpc, HttpService=target | http)
        config |= self.some(
            StatusOnError=503, StatPrefix="a", WithRequestBody={"MaxRequestBytes": 9}
        )
        return [{"Name": "builtin/ext-authz", "Arguments": {"Config": config}}]

    # -- kinds -------------------------------------------------------------------------------------

    def mesh(self):
        normalization = self.some(
            MergeSlashes=True, PathWithEscapedSlashesAction="REJECT_REQUEST",
            HeadersWithUnderscoresAction="DROP_HEADER",
        )  # fmt: skip
        return self.some(
            TLS=self.some(Incoming=self.tls(), Outgoing=self.tls()),
            HTTP={"Incoming": {"RequestNormalization": normalization}},
            TransparentProxy={"MeshDestinationsOnly": True},
        )

    def proxy_defaults(self):
        text = self.pick("a", "5%", "5%%", self.operator(), self.operator())
        nested = json.dumps({"a": self.pick(text, [text], {"b": text}, 1, None)})
        logs = {"Enabled": True, **self.one(TextFormat=text, JSONFormat=nested)}
        logs |= {"Type": Fixed("file"), "Path": Fixed(self.directory / "access.log")}
        config = self.some(
            local_connect_timeout_ms=9, local_request_timeout_ms=9, local_idle_timeout_ms=9,
            max_inbound_connections=9, max_request_headers_kb=9, connect_timeout_ms=9,
        )  # fmt: skip
        return {"Config": {"protocol": Fixed("http"), **config}, **self.some(AccessLogs=logs)}

    def defaults(self):
        upstream = self.some(ConnectTimeoutMs=9, Limits=self.limits(), Protocol="http2")
        ports = {"ListenerPort": self.ports[6], "LocalPathPort": self.ports[-1]}
        exposed = {"Path": "/a"} | {name: Fixed(port) for name, port in ports.items()}
        outside = {
            "Addresses": [Fixed(self.pick("127.0.0.1", "localhost"))],
            "Port": self.ports[-1],
        }
        return self.one(
            UpstreamConfig={"Defaults": upstream | self.ejection()}, Destination=outside, Meta={}
        ) | self.some(
            Protocol=self.pick("http", "http", "http", "grpc", "tcp"),
            Mode="transparent",
            MaxInboundConnections=9, LocalConnectTimeoutMs=9, LocalRequestTimeoutMs=9,
            MaxRequestHeadersKB=9, BalanceInboundConnections="exact_balance",
            RateLimits={"InstanceLevel": self.bucket() | {"Routes": [self.path() | self.bucket()]}},
            Expose={"Paths": [exposed | self.some(Protocol="http2")]},
            **self.some(EnvoyExtensions=self.extension()),
            **self.some(**self.some(ExternalSNI="a.test")),
        )  # fmt: skip

    def resolver(self):
        cookie = {"CookieConfig": self.one(TTL="5s", Session=True) | self.some(Path="/")}
        hashed = self.pick(
            {"SourceIP": True},
            {"Field": "header", "FieldValue": "a"},
            {"Field": "query_parameter", "FieldValue": "a"},
            {"Field": "cookie", "FieldValue": "a", **cookie},
        )
        ring = self.some(MinimumRingSize=2048, MaximumRingSize=4096)
        balancer = self.pick(
            {"Policy": "ring_hash", "RingHashConfig": ring, "HashPolicies": [hashed]},
            {"Policy": "maglev", "HashPolicies": [hashed]},
            {"Policy": "least_request", "LeastRequestConfig": {"ChoiceCount": 3}},
        )
        return self.some(
            ConnectTimeout="5s", RequestTimeout="5s", LoadBalancer=balancer,
            Subsets={"v1": {"OnlyPassing": True}}, PrioritizeByLocality={"Mode": "failover"},
            **self.one(
                Failover={"*": {"Targets": [{"Service": self.service()}]}},
                Redirect={"Service": "other"}, Meta={},
            ),
        )  # fmt: skip

    def splitter(self):
        weight = self.pick(0, 0.01, 50, 100)
        legs = ({"Weight": weight}, {"Weight": 100 - weight, "Service": "other"})
        return {"Splits": [each | self.modifiers() for each in legs]}

    def router(self):
        query = {"Name": "a", **self.one(Present=True, Exact="a", Regex="a+")}
        path = self.path()
        match = path | self.conditions() | self.some(QueryParam=[query], CaseInsensitive=True)
        fault = self.one(Delay={"Duration": "1s", "Percent": 5}, Abort={"Status": 503})
        destination = self.some(Service=self.service(), Mirror={"Percent": 5}, Fault=fault)
        destination |= {} if "PathRegex" in path else self.some(PrefixRewrite="/b")
        destination |= self.retries() | self.timeouts() | self.modifiers()
        return {"Routes": [{"Match": {"HTTP": match}, "Destination": destination}]}

    def intentions(self):
        permission = {"Action": "allow", "HTTP": self.path() | self.conditions()}
        sources = [
            {"Name": "a", "Permissions": [permission | self.some(JWT=self.jwt())]},
            {"Name": self.pick("*", self.service()), "Action": self.pick("allow", "deny")},
        ]
        return {"Sources": sources, **self.some(JWT=self.jwt())}

    def provider(self):
        good = {"kty": "OKP", "crv": "Ed25519", "x": "11qYAYKxCrfVS_7TyWQHOg7hcvPapiMlrwIaaPcHURo"}
        keys = self.pick(*[[good]] * 6, [], [{"kty": "RSA", "n": "a"}], [{}], "a")
        inline = base64.b64encode(json.dumps({"keys": keys}).encode()).decode()
        backoff = self.some(BaseInterval="1s", MaxInterval="5s")
        trusted = self.one(Filename=Fixed(self.certificate), InlineString=key_pairs()[0][0])
        cluster = self.some(ConnectTimeout="1s", TLSCertificates={"TrustedCA": trusted})
        path = self.pick("", "/keys", "/keys", "/a b", "/é", "?a", "/a\n")
        remote = {"URI": Fixed(f"{self.pick('http', 'https')}://127.0.0.1:{self.ports[-1]}{path}")}
        remote |= self.some(
            RequestTimeoutMs=9, CacheDuration="5s", JWKSCluster=cluster,
            RetryPolicy={"NumRetries": 2, "RetryPolicyBackOff": backoff},
        )  # fmt: skip
        location = self.one(
            Header={"Name": "x-a", "ValuePrefix": "a"},
            QueryParam={"Name": "a"},
            Cookie={"Name": "a"},
        )
        return {"JSONWebKeySet": self.one(Local={"JWKS": inline}, Remote=remote)} | self.some(
            Issuer="a", Audiences=["a"], Locations=[location], ClockSkewSeconds=9,
            Forwarding={"HeaderName": "x-b"}, CacheConfig={"Size": 9},
        )  # fmt: skip

    def inline_certificate(self):
        certificate, key = self.pick(*key_pairs(), *key_pairs()[:3] * 3)
        broken = "-----BEGIN CERTIFICATE-----\nYWJj\n-----END CERTIFICATE-----\n"
        certificate += self.pick("", "", key_pairs()[1][0], broken, broken[:30], key)
        return {"Certificate": certificate, "PrivateKey": self.pick(key, key, key_pairs()[0][1])}

    def file_certificate(self):
        return {"Certificate": Fixed(self.certificate), "PrivateKey": Fixed(self.key)}

    def filters(self):
        filters = self.some(
            Headers=[self.headers()],
            URLRewrite=self.some(Path=self.pick("/", "/b"), Hostname="a.test"),
            RetryFilter=self.retries(), TimeoutFilter=self.timeouts(),
        )  # fmt: skip
        return {"Filters": filters, **self.some(ResponseFilters={"Headers": [self.headers()]})}

    def http_rule(self):
        named = {"Match": self.pick("exact", "present", "regex"), "Name": "a", "Value": "a"}
        path = {"Match": self.pick("exact", "prefix", "segment-prefix", "regex"), "Value": "/a"}
        match = self.some(Path=path, Method="GET", Headers=[dict(named)], Query=[named])
        services = [{"Name": self.service(), "Weight": 3}, {"Name": "other", **self.filters()}]
        cors = {"AllowOrigins": [self.pick("https://*.a.test", "http://a.test:8")]} | self.some(
            AllowMethods=["GET"], AllowHeaders=["x-a"], ExposeHeaders=["*"], MaxAge=9,
            AllowCredentials=True,
        )  # fmt: skip
        limit = self.bucket(9) | self.some(PerClient=self.bucket())
        policies = self.some(JWT=self.jwt(), CORS=cors, RateLimit=limit)
        if self.rng.random() < 0.3:
            target = self.one(ReplaceFullPath="/b", ReplacePrefixMatch="/b")
            redirect = self.some(
                Scheme="https", Hostname="a.test", Port=8, Path=target, StatusCode=301
            )
            return {"Matches": [match], "Filters": policies | {"RequestRedirect": redirect}}
        rule = {"Matches": [match], "Services": services, **self.filters()}
        rule["Filters"] |= policies
        return rule

    def http_route(self):
        hosts = self.some(Hostnames=[self.pick("a.test", "*.test", "b.a.test")])
        return {"Parents": [{"Name": Fixed("api")}], "Rules": [self.http_rule()], **hosts}

    def tcp_route(self):
        return {"Parents": [{"Name": "api"}], "Services": [{"Name": self.service()}]}

    def listener_policies(self):
        proxies = {"CIDRs": ["127.0.0.0/8", "::1/128"]} | self.some(Hops=1, Headers=["x-a"])
        policy = self.one(Default={"JWT": self.jwt()}, Override={"JWT": self.jwt()})
        return self.some(MaxRequestHeadersKB=9, TrustedProxies=proxies, **policy)

    def api_gateway(self):
        def secure():
            inline = [{"Name": each} for each in self.rng.sample(self.services, 2)]
            files = {"Kind": "file-system-certificate", "Name": "files"}
            return {"TLS": {"Certificates": [*inline, files], **self.tls("")}}

        http = [
            {"Port": self.ports[0]},
            {"Port": self.ports[1], "Hostname": "*.test", **secure()},
            {"Port": self.ports[1], "Hostname": "a.test", **secure()},
        ]
        listeners = [each | {"Protocol": "http"} | self.listener_policies() for each in http]
        listeners.append({"Port": self.ports[2], **self.pick({}, secure())})
        return {"Listeners": [each | {"Name": f"l{at}"} for at, each in enumerate(listeners)]}

    def ingress(self):
        services = [
            {"Name": name, **self.some(Hosts=[f"{name}.test"])}
            | self.pick(self.modifiers(), self.limits(), self.ejection())
            for name in (self.service(), "other")
        ]
        secure = self.some(TLS={"Enabled": True, **self.tls()})
        listeners = [
            {"Port": Fixed(self.ports[3]), "Protocol": "http", "Services": services, **secure},
            {"Port": Fixed(self.ports[4]), "Protocol": "http", "Services": [{"Name": "*"}]},
        ]
        return {"Listeners": listeners, **self.some(Defaults=self.limits() | self.ejection())}

    def terminating(self):
        secure = {"CAFile": Fixed(self.certificate), **self.some(SNI="a.test")}
        own = {"CertFile": Fixed(self.certificate), "KeyFile": Fixed(self.key)}
        return {
            "Services": [
                {"Name": name, **self.pick({}, secure, secure | own)} for name in self.services[1:]
            ]
        }

    def exported(self):
        return {"Services": [{"Name": self.service(), "Consumers": [{"Peer": "a"}]}]}


def _places(holder):
    """Each list or object within ``holder``, with the key of a value that may be replaced."""
    for key, value in holder.items() if isinstance(holder, dict) else enumerate(holder):
        if not isinstance(value, Fixed | bool | float):
            yield holder, key
        if isinstance(value, dict | list):
            yield from _places(value)
