/** The reads of the HTTP API that the views follow, with the type of each response. */

import { APIError, read, send } from "./api.js";

/** @type {Source<string[]>} */
export const datacenters = { path: "catalog/datacenters", needs: "no permission", fallback: [] };

/** @type {Source<ServiceSummary[]>} */
export const services = { path: "internal/ui/services", query: { unhealthy: true }, needs: "service:read" };

/** @type {Source<Record<string, unknown>>} */
export const serviceNames = { path: "catalog/services", needs: "service:read", fallback: {} };

/** @type {(name: string) => Source<Instance[]>} */
export const instances = (name) => ({ path: `health/service/${name}`, needs: "service:read and node:read" });

/** @type {(name: string) => Source<Instance[]>} */
export const sidecars = (name) => ({ path: `health/connect/${name}`, needs: "service:read", fallback: [] });

/** @type {(name: string) => Source<Instance[]>} The proxies of `lictor run` without a port. */
export const jobs = (name) => ({
  ...instances(`${name}-sidecar-proxy`),
  query: { filter: '"lictor-outbound-only" in Service.Meta' },
  poll: 5,
  fallback: [],
});

/** @type {(name: string) => Source<{Chain: Chain}>} */
export const chain = (name) => ({ path: `discovery-chain/${name}`, needs: "service:read" });

/** @type {(name: string, type: string) => Source<DNSExplanation>} */
export const dns = (name, type) => ({
  path: "lictor/dns/explain",
  query: { name, type },
  poll: 5,
  needs: "service:read on the service in the name, or node:read on its node",
});

/** @type {Source<NodeDump[]>} */
export const nodes = { path: "internal/ui/nodes", needs: "node:read" };

/** @type {(name: string) => Source<NodeDump | null>} */
export const node = (name) => ({ path: `internal/ui/node/${name}`, missing: null, needs: "node:read" });

/** @type {Source<Maintenance[]>} */
export const maintenance = { path: "lictor/maintenance", needs: "node:read or service:read" };

/** @type {(name: string) => Source<Session[]>} */
export const sessions = (name) => ({ path: `session/node/${name}`, needs: "session:read", fallback: [] });

/** @type {(id: string) => Source<Session[]>} */
export const session = (id) => ({ path: `session/info/${id}`, needs: "session:read", fallback: [] });

/** @type {(prefix: string) => Source<KVEntry[]>} */
export const lockedKeys = (prefix) => ({
  path: `kv/${prefix}`,
  query: { recurse: true, filter: 'Session != ""' },
  missing: [],
  needs: "key:read or key:list",
});

/** @type {(prefix: string, limit: number) => Source<string[]>} */
export const keyNames = (prefix, limit) => ({
  path: `kv/${prefix}`,
  query: { keys: true, separator: "/", limit },
  missing: [],
  needs: "key:read or key:list",
});

/** @type {(key: string) => Source<KVEntry[]>} */
export const key = (key) => ({ path: `kv/${key}`, missing: [], exact: true, needs: "key:read" });

/** @type {Source<Intention[]>} */
export const intentions = { path: "connect/intentions", needs: "intentions:read" };

/** @type {(query: Query) => Source<IntentionExplanation>} */
export const explanation = (query) => ({ path: "lictor/intentions/explain", query, poll: 5, needs: "intentions:read" });

/** @type {Source<ConfigEntry[]>} */
export const configEntries = { path: "config/", needs: "service:read" };

/** @type {Source<ConfigEntry[]>} */
export const intentionEntries = { path: "config/service-intentions", needs: "intentions:read", fallback: [] };

/** @type {(kind: string, name: string) => Source<ConfigEntry | null>} */
export const configEntry = (kind, name) => ({
  path: `config/${kind}/${name}`,
  missing: null,
  exact: true,
  needs: "service:read",
});

/** @type {Source<{Enabled: boolean}>} */
export const historyStatus = { path: "lictor/history", needs: "no permission", fallback: { Enabled: true } };

/** @type {(subject: string, limit: number, needs: string) => Source<Revision[]>} */
export const revisions = (subject, limit, needs) => ({
  path: `lictor/history/${subject}`,
  query: { limit },
  exact: true,
  needs,
});

/** @type {(prefix: string, page: string) => Source<KeyEvents>} */
export const keyEvents = (prefix, page) => ({
  path: `lictor/history/folder/${prefix}`,
  query: { limit: 100, page },
  needs: "key:read or key:list",
});

/** @type {(prefix: string, page: string) => Source<KeyDeletes>} */
export const keyDeletes = (prefix, page) => ({
  path: `lictor/history/deletes/${prefix}`,
  query: { limit: 50, page },
  needs: "key:write",
});

/** @type {(name: string, recurse: boolean) => Source<KeyCoverage>} */
export const keyCoverage = (name, recurse) => ({
  path: `lictor/history/coverage/${name}`,
  query: { recurse },
  needs: "key:write",
});

/** @type {(name: string, limit: number) => Source<StatusChange[]>} */
export const timeline = (name, limit) => ({
  path: `lictor/history/health/${name}`,
  query: { limit },
  needs: "service:read and node:read",
});

/** @type {(query: Query) => Source<AuditRecord[]>} It polls: blocking would search again for each write. */
export const audit = (query) => ({ path: "lictor/audit/search", query, poll: 5, needs: "acl:read and operator:read" });

/** @type {Source<Traffic>} */
export const traffic = { path: "lictor/traffic", needs: "service:read" };

/** @type {(service: string) => Source<Traffic>} */
export const edgesOf = (service) => ({
  ...traffic,
  poll: 5,
  async load(signal) {
    const { text, isFiltered } = await send("GET", traffic.path, { query: { service }, signal });
    return { ...JSON.parse(text), isFiltered };
  },
});

/** @type {(by: "subsets" | "routes", service: string) => Source<Breakdown>} */
export const breakdown = (by, service) => ({
  path: `lictor/traffic/${by}`,
  query: { service },
  poll: 5,
  needs: "service:read",
});

/** @type {(service?: string) => Source<ServiceTraffic>} */
export const serviceTraffic = (service) => ({
  path: "lictor/traffic/services",
  query: { service },
  needs: "service:read",
});

/** @type {(name: string) => Source<TrafficHistory>} */
export const trafficHistory = (name) => ({ path: `lictor/traffic/history/${name}`, needs: "service:read" });

/** @type {(name: string) => Source<PathTraffic>} */
export const paths = (name) => ({ path: `lictor/traffic/paths/${name}`, needs: "service:read and intentions:read" });

/** @type {(end: Query) => Source<Flow[]>} */
export const denials = (end) => ({
  path: "lictor/flows",
  query: { ...end, filter: "Allowed == false" },
  fallback: [],
  needs: "intentions:read",
});

/** @type {(kind: "resolver" | "splitter", name: string) => Source<ConfigEntry | null>} */
export const releaseEntry = (kind, name) => ({
  ...configEntry(`service-${kind}`, name),
  poll: 5,
  background: true,
  fallback: null,
});

/** @type {Source<ConfigEntry[]>} */
export const splitters = {
  path: "config/service-splitter",
  poll: 5,
  background: true,
  fallback: [],
  needs: "service:read",
};

export const resolvers = { ...splitters, path: "config/service-resolver" };

/**
 * A background source whose failure is a value, so that no page shows old figures as current ones.
 * @template T
 * @param {string} key
 * @param {(signal: AbortSignal) => Promise<T>} load
 * @returns {Source<T | Unavailable | null>}
 */
export const orUnavailable = (key, load) => ({
  path: key,
  load: (signal) =>
    load(signal).catch((error) => {
      if (!(error instanceof APIError)) throw error;
      return { unavailable: error.message, code: error.code };
    }),
  poll: 5,
  background: true,
  fallback: null,
  needs: "service:read",
});

export const figures = orUnavailable("figures", (signal) => read(serviceTraffic(), signal));

/** @type {Source<ProxyReport[]>} */
export const proxies = { path: "lictor/proxies", needs: "service:read" };

/** @type {Source<Roots>} */
export const roots = { path: "connect/ca/roots", needs: "no permission" };

/** @type {Source<{Checks: DoctorCheck[]}>} */
export const doctor = { path: "lictor/doctor", poll: 30, needs: "operator:read" };

/** @type {Source<Diagnosis>} */
export const findings = {
  path: doctor.path,
  poll: doctor.poll,
  needs: doctor.needs,
  background: true,
  fallback: { Checks: [], proxies: [] },
  async load(signal) {
    const { Checks } = await read(doctor, signal);
    const namesProxies = Checks.some((each) => each.Code.startsWith("proxy-") && each.Findings.length);
    return { Checks, proxies: namesProxies ? await read(proxies, signal) : [] };
  },
};

/** @type {Source<(Check & {Node: string})[]>} Unlike the doctor, these need no operator's token. */
export const dockerSyncs = {
  path: "health/checks/lictor-docker-mesh",
  poll: 5,
  needs: "service:read and node:read",
  background: true,
  fallback: [],
};

/** @type {Source<{Datacenters: DatacenterStatus[]}>} */
export const federation = { path: "lictor/datacenters", poll: 5, needs: "operator:read" };

/** @type {Source<AutopilotState>} */
export const autopilot = { path: "operator/autopilot/state", poll: 3, needs: "operator:read" };

/** @type {Source<AutopilotSettings>} */
export const autopilotSettings = { path: "operator/autopilot/configuration", poll: 30, needs: "operator:read" };

/** @type {Source<Member[]>} */
export const members = { path: "agent/members", poll: 5, needs: "node:read" };

/** @type {Source<Token[]>} */
export const tokens = { path: "acl/tokens", needs: "acl:read" };

/** @type {(id: string) => Source<Token>} */
export const token = (id) => ({ path: `acl/token/${id}`, needs: "acl:read" });

/** @type {Source<Policy[]>} */
export const policies = { path: "acl/policies", needs: "acl:read" };

/** @type {(id: string) => Source<Policy>} */
export const policy = (id) => ({ path: `acl/policy/${id}`, needs: "acl:read" });

/** @type {Source<Role[]>} */
export const roles = { path: "acl/roles", needs: "acl:read" };

/** @type {(id: string) => Source<Role>} */
export const role = (id) => ({ path: `acl/role/${id}`, needs: "acl:read" });
