/** What the topology derives from the traffic figures. No DOM. */

import { naturally, number, rate } from "../../core/format.js";

/** Success rates below which an edge is shown as degraded, and as failing. */
const DEGRADED = 0.99;
const FAILING = 0.9;

/** What the figures call the other end of a connection without mutual TLS. It is no service. */
export const OUTSIDE = "plaintext";

/** @param {string} name */
export const titleOf = (name) => (name === OUTSIDE ? "Outside the mesh" : name);

/**
 * The figures of each pair of services, which may have both requests and connections. The worse come first.
 * @param {Edge[]} edges
 */
export const byPair = (edges) =>
  [...Map.groupBy(edges, (edge) => JSON.stringify([edge.Source, edge.Destination])).values()].map(byImportance);

/**
 * @param {{Denied: number, SuccessRate: number | null, Recovered?: boolean}} edge
 * @returns {Tone}
 */
export function toneOf({ Denied, SuccessRate, Recovered }) {
  if (Recovered) return "plain";
  if (Denied || (SuccessRate ?? 1) < FAILING) return "bad";
  return (SuccessRate ?? 1) < DEGRADED ? "warn" : "plain";
}

/**
 * Failing and denied edges first, then by name, so that rows stay in place as their figures change.
 * @param {Edge[]} edges
 */
export function byImportance(edges) {
  const groups = Map.groupBy(byName(edges), toneOf);
  return /** @type {const} */ (["bad", "warn", "plain"]).flatMap((tone) => groups.get(tone) ?? []);
}

/**
 * `edges` by source and destination. Comparing names is slow, so each gets a number first.
 * @param {Edge[]} edges
 */
export function byName(edges) {
  const place = new Map(servicesOf(edges).map((name, index) => [name, index]));
  return edges
    .map((edge) => ({ edge, key: (place.get(edge.Source) ?? 0) * place.size + (place.get(edge.Destination) ?? 0) }))
    .sort((a, b) => a.key - b.key)
    .map(({ edge }) => edge);
}

/**
 * The sorted names of the services at the ends of `edges`.
 * @param {Edge[]} edges
 */
export function servicesOf(edges) {
  return [...new Set(edges.flatMap((edge) => [edge.Source, edge.Destination]))].sort(naturally);
}

/**
 * The edges on the paths of at most `depth` hops that lead to `service`, and away from it.
 * @param {Edge[]} edges
 * @param {string} service
 * @param {number} depth
 */
export function around(edges, service, depth) {
  const found = new Set();
  for (const [near, far] of /** @type {const} */ ([
    ["Source", "Destination"],
    ["Destination", "Source"],
  ])) {
    const byEnd = Map.groupBy(edges, (edge) => edge[near]);
    const hops = new Map([[service, 0]]);
    for (const [name, distance] of hops) {
      for (const edge of distance < depth ? (byEnd.get(name) ?? []) : []) {
        found.add(edge);
        if (!hops.has(edge[far])) hops.set(edge[far], distance + 1);
      }
    }
  }
  return edges.filter((edge) => found.has(edge));
}

/**
 * The sums of `edges`; the success rate is weighted by their requests. A connection is no request.
 * @param {Edge[]} edges
 */
export function total(edges) {
  const sum = (/** @type {(edge: Edge) => number} */ value) => edges.reduce((all, edge) => all + value(edge), 0);
  const requests = (/** @type {Edge} */ edge) => (edge.SuccessRate === null || isTCP(edge) ? 0 : edge.Requests);
  const rated = sum(requests);
  return {
    Rate: sum((edge) => (isTCP(edge) ? 0 : edge.Rate)),
    Open: sum((edge) => (isTCP(edge) && edge.Open) || 0),
    ByteRate: sum((edge) => edge.ByteRate ?? 0),
    Denied: sum((edge) => edge.Denied),
    SuccessRate: rated ? sum((edge) => (edge.SuccessRate ?? 0) * requests(edge)) / rated : null,
  };
}

/** @param {{Protocol?: string}} figures */
export const isTCP = ({ Protocol }) => Protocol === "tcp";

/**
 * The open and the new connections.
 * @param {{Open?: number, Rate: number}} figures
 */
export const connections = ({ Open, Rate }) =>
  [Open && `${number(Open)} open`, (Rate || !Open) && `${rate(Rate)} new`].filter(Boolean).join(" · ");
