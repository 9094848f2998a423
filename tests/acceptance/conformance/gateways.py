"""The columns in which a gateway takes the place of a sidecar, or stands between two."""

from support.processes import free_port
from support.sidecars import ALWAYS_PASSING
from support.site import second_datacenter

from .mesh import BUILT_IN, ENVOY, SUBSETS, Mesh, agent_settings


class WithGateways(Mesh):
    def __init__(self, site):
        super().__init__(site, caller=ENVOY, callee=ENVOY)

    def plane_of(self, instance):
        """Both data planes stand behind a gateway."""
        return BUILT_IN if instance == "v2" else ENVOY

    def add_gateway(self, kind, name, instance, agent, token, stack=None, **fields):
        body = {"Kind": f"{kind}-gateway", "Name": name, "ID": instance, "Port": free_port()}
        body |= {"Address": "127.0.0.1", "Checks": ALWAYS_PASSING, **fields}
        (stack or self.stack).enter_context(self.registered(agent, token, body))
        flags = (f"-gateway={kind}", f"-proxy-id={instance}", f"-service={name}")
        return self.launch(agent, token, ENVOY, *flags, stack=stack)


class IngressGateway(WithGateways):
    """``web`` is an ingress gateway. A listener has its service's protocol, so ``api`` has one."""

    has_tcp_port = False
    is_edge = True

    def add_caller(self):
        limits = {"PassiveHealthCheck": {"EnforcingConsecutive5xx": 0, "MaxFailures": 10_000}}
        listeners = [
            {
                "Port": self.port,
                "Protocol": "http",
                "Services": [{"Name": "api", "Hosts": ["api"]}],
            },
            {"Port": self.db_port, "Protocol": "tcp", "Services": [{"Name": "db"}]},
        ]
        self.keep("ingress-gateway", "web", Listeners=listeners, Defaults=limits)
        self.proxies["web"] = self.add_gateway("ingress", "web", "web", "c0", self.token_of("web"))


class ApiGateway(WithGateways):
    """``web`` is an API gateway. Routers do not apply to it, so routes become an ``http-route``."""

    has_routers = False
    is_edge = True

    def add_caller(self):
        ports = {"api": self.port, "api-tcp": self.tcp_port, "db": self.db_port}
        listeners = [
            {"Name": name, "Port": port, "Protocol": "http" if name == "api" else "tcp"}
            for name, port in ports.items()
        ]
        self.keep("api-gateway", "web", Listeners=listeners)
        for name in ("api-tcp", "db"):
            self.keep("tcp-route", name, Parents=_listener(name), Services=[{"Name": name}])
        for subset in SUBSETS:
            redirect = {"Service": "api", "ServiceSubset": subset}
            self.keep("service-defaults", f"api-{subset}", Protocol="http")
            self.keep("service-resolver", f"api-{subset}", Redirect=redirect)
        limits = {"PassiveHealthCheck": {"EnforcingConsecutive5xx": 0, "MaxFailures": 10_000}}
        usual = {"EnforcingConsecutive5xx": 100, "MaxFailures": 5}
        overrides = [{"Name": "api-tcp", "PassiveHealthCheck": usual}]
        config = {"Defaults": limits, "Overrides": overrides}
        self.keep("service-defaults", "web", UpstreamConfig=config)
        self.stack.callback(self.delete, "http-route", "api")
        policy = {"TemplateName": "builtin/api-gateway", "TemplateVariables": {"Name": "web"}}
        token = self.site.run(self.site.grant("web as a gateway", TemplatedPolicies=[policy]))
        self.proxies["web"] = self.add_gateway("api", "web", "web", "c0", token)

    def write_routes(self, routes):
        rules = [
            _rule(each.get("Match", {}).get("HTTP", {}), each["Destination"]) for each in routes
        ]
        if "Match" in routes[-1]:
            rules.append(_rule({}, {}))
        self.put("http-route", "api", Parents=_listener("api"), Rules=rules)


def _listener(name):
    return [{"Name": "web", "SectionName": name}]


def _rule(match, destination):
    """A router's route as a rule of an ``http-route``. Raises if a rule cannot say it."""
    left = dict(destination)

    def take(*names):
        return {name: left.pop(name) for name in names if name in left}

    filters = {
        "Headers": list(take("RequestHeaders").values()),
        "URLRewrite": {"Path": left.pop("PrefixRewrite")} if "PrefixRewrite" in left else None,
        "RetryFilter": take("NumRetries", "RetryOn", "RetryOnStatusCodes", "RetryBudget") or None,
        "TimeoutFilter": take("RequestTimeout", "IdleTimeout") or None,
    }
    rule = {
        "Matches": [_conditions(match)] if match else [],
        "Filters": filters,
        "ResponseFilters": {"Headers": list(take("ResponseHeaders").values())},
        "Services": [{"Name": "-".join(["api", *take("ServiceSubset").values()])}],
    }
    assert not left, f"an http-route has no {list(left)}"
    return rule


def _conditions(match):
    conditions = {}
    for key, value in match.items():
        if key.startswith("Path"):
            conditions["Path"] = {"Match": key.removeprefix("Path").lower(), "Value": value}
        elif key == "Methods":
            (conditions["Method"],) = value
        else:
            conditions[{"Header": "Headers", "QueryParam": "Query"}[key]] = [
                {"Name": each["Name"], "Match": kind.lower(), "Value": each[kind]}
                for each in value
                for kind in each.keys() - {"Name"}
            ]
    return conditions


class TerminatingGateway(WithGateways):
    """``api`` and ``db`` have no sidecars. The proxies ``v1`` and ``v2`` are gateways to both."""

    def add_callees(self):
        self.keep("terminating-gateway", "exit", Services=[{"Name": "api"}, {"Name": "db"}])
        for instance in SUBSETS:
            self.add_callee(self.registrations[instance])
            token = self.token_of("exit", "api", "db")
            locality = self.registrations[instance]["Locality"]
            self.proxies[instance] = self.add_gateway(
                "terminating", "exit", f"exit-{instance}", "c1", token, Locality=locality
            )

    def endpoint_of(self, instance):
        return instance

    def add_callee(self, body, stack=None):
        plain = {key: value for key, value in body.items() if key != "Connect"}
        token = self.token_of(body["Name"])
        (stack or self.stack).enter_context(self.registered("c1", token, plain))


class MeshGateways(WithGateways):
    """``api`` and ``db`` are in dc2, behind a mesh gateway in each datacenter."""

    callee_agent = second_datacenter.CLIENT
    upstream_fields = {"Datacenter": "dc2", "MeshGateway": {"Mode": "local"}}  # noqa: RUF012

    def __init__(self, site):
        site.run(second_datacenter.add(site, agent_settings()))
        super().__init__(site)

    def add_callees(self):
        super().add_callees()
        token = self.token_of("mesh-gateway")
        for name, agent in (("near", "c0"), ("far", self.callee_agent)):
            self.proxies[name] = self.add_gateway("mesh", "mesh-gateway", name, agent, token)
