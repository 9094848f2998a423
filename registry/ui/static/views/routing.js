/** A service's discovery chain as a diagram: router, splitters, targets and failover. */

import { badge, mono } from "../components/badges.js";
import { diagram } from "../components/diagram.js";
import { otherColumn } from "../components/fields.js";
import { live } from "../components/live.js";
import { link, section } from "../components/page.js";
import { notice } from "../components/states.js";
import { pagedTable, table } from "../components/table.js";
import { h } from "../core/dom.js";
import { count, httpMatch } from "../core/format.js";
import { to } from "../core/location.js";
import * as sources from "../core/sources.js";
import { targetName, versionOf, weightsOf } from "./status/release.js";
import { deadEnds, healthText, readTargets } from "./status/targets.js";

/** @typedef {(id: string) => {status?: string, tone?: Tone}} StatusOf */

/** The most routes that the label of one arrow names. */
const MAX_NAMED = 4;
const RULES_PER_PAGE = 20;

/**
 * An empty target is a fault only if traffic ends there, and not if the service is outside the mesh.
 * @param {Chain} chain
 * @param {import("./status/targets.js").ChainHealth} health
 * @returns {StatusOf}
 */
function statuses(chain, health) {
  const [dead, isDefault] = [deadEnds(chain, health), chain.Nodes[chain.StartNode].Resolver?.Default];
  return (id) => {
    const found = health[id];
    if (!found) return found === null ? { status: "health not known" } : {};
    const status = healthText(found);
    if (dead.includes(id) && (found.total || !isDefault)) return { status, tone: "bad" };
    return found.total ? { status, tone: found.healthy < found.total ? "warn" : "good" } : { status };
  };
}

/** @param {Omit<Target, "Subset">} target */
const addressOf = (target) => to(["services", target.Service, "instances"], {}, target.Datacenter);

/**
 * A resolver and its target are drawn as one box.
 * @param {string} name
 * @param {Chain} chain
 * @param {StatusOf} statusOf
 * @param {ConfigEntry | null} resolver
 */
function graph(name, chain, statusOf, resolver) {
  const idOf = (/** @type {string} */ key) => chain.Nodes[key].Resolver?.Target ?? key;
  /** @type {import("../components/diagram.js").Box[]} */
  const boxes = [{ id: "start", title: name, detail: `${chain.Protocol} traffic`, tone: "info" }];
  /** @type {import("../components/diagram.js").Arrow[]} */
  const arrows = [{ from: "start", to: idOf(chain.StartNode), lines: [] }];
  for (const [key, { Type, Name, Routes, Splits, Resolver }] of Object.entries(chain.Nodes)) {
    const owner = Name.replace(/(\.default)+$/, "");
    if (!Resolver) {
      const title = Type === "router" ? "Router" : "Splitter";
      boxes.push({ id: key, title, detail: owner, tone: "info", href: to(["config", `service-${Type}`, owner]) });
    }
    for (const [next, routes] of Map.groupBy((Routes ?? []).entries(), ([, route]) => idOf(route.NextNode))) {
      const named = routes.length > MAX_NAMED ? routes.slice(0, MAX_NAMED - 1) : routes;
      const lines = named.flatMap(([index, it]) => `${index + 1}. ${httpMatch(it.Definition.Match?.HTTP)}`.split(", "));
      if (named !== routes) lines.push(`and ${count(routes.length - named.length, "more route")}`);
      arrows.push({ from: key, to: next, lines });
    }
    for (const split of Splits ?? [])
      arrows.push({ from: key, to: idOf(split.NextNode), lines: [`${split.Weight ?? 0}%`] });
    for (const [index, target] of (Resolver?.Failover?.Targets ?? []).entries()) {
      arrows.push({ from: idOf(key), to: target, lines: [`failover ${index + 1}`], dashed: true });
    }
  }
  for (const [id, target] of Object.entries(chain.Targets)) {
    const detail = `${target.ServiceSubset ? `subset ${versionOf(resolver, target.ServiceSubset)}` : "all"} in ${target.Datacenter}`;
    const { status: text, tone } = statusOf(id);
    boxes.push({
      id,
      title: target.Service,
      detail,
      href: addressOf(target),
      tone,
      notes: text ? [{ text, tone }] : [],
    });
  }
  return diagram(
    `Routing of ${name}`,
    boxes,
    arrows
      .filter((arrow) => arrow.from !== arrow.to)
      .map((arrow) => (statusOf(arrow.to).tone === "bad" ? { ...arrow, tone: "bad" } : arrow)),
  );
}

/** The fields of a route's destination and of a split that the columns Rule and Goes to stand for. */
const CHOICE = ["Weight", "Service", "ServiceSubset"];
const DEFAULT_SCOPE = { Namespace: "default", Partition: "default" };

/**
 * Where routes and splits lead, and what else they do: timeouts, retries, rewrites and headers.
 * @param {string} name
 * @param {Chain} chain
 * @param {ConfigEntry | null} resolver
 */
function rules(name, chain, resolver) {
  const rows = Object.values(chain.Nodes).flatMap(({ Routes = [], Splits = [] }) => [
    ...Routes.map(({ Definition: { Match, Destination, ...rest }, NextNode }, index) => ({
      ...Destination,
      ...rest,
      rule: `Route ${index + 1}: ${httpMatch(Match?.HTTP)}`,
      NextNode,
    })),
    ...Splits.map(({ Weight, Definition, NextNode }) => ({
      ...Definition,
      rule: `Split of ${Weight ?? 0}%`,
      NextNode,
    })),
  ]);
  const targets = (/** @type {string} */ key) =>
    [...weightsOf(chain, key)].map(([it]) => targetName(name, resolver, it));
  /** @type {Column<(typeof rows)[number]>[]} */
  const columns = [
    { name: "Rule", cell: (row) => row.rule },
    { name: "Goes to", cell: (row) => targets(row.NextNode).join(", ") },
    ...otherColumn(rows, ["rule", "NextNode", ...CHOICE], DEFAULT_SCOPE),
  ];
  return rows.length > 0 && section("Routes and splits", pagedTable(["rule", "rules"], columns, rows, RULES_PER_PAGE));
}

/** The fields of a target and its resolver that have a place, and the names that Envoy gets for it. */
const SHOWN = [
  "ID",
  "Target",
  "Default",
  "Service",
  "ServiceSubset",
  "Filter",
  "Datacenter",
  "ConnectTimeout",
  "Name",
  "SNI",
];

/** @type {View} */
export function routing(signal, name) {
  const instances = sources.orUnavailable(`targets/${name}`, (signal) => readTargets(name, signal));
  return live(
    signal,
    [sources.chain(name), instances, sources.releaseEntry("resolver", name)],
    ({ Chain: chain }, found, resolver) => {
      const statusOf = statuses(chain, found && "health" in found ? found.health : {});
      const healthCell = (/** @type {ReturnType<StatusOf>} */ { status, tone }) => status && badge(status, tone);
      const resolvers = new Map(Object.values(chain.Nodes).map((node) => [node.Resolver?.Target, node.Resolver]));
      const targets = Object.values(chain.Targets).map(({ Subset, ...target }) => ({
        ...target,
        ...Subset,
        ...resolvers.get(target.ID),
      }));
      const create = (/** @type {string} */ kind) =>
        link(kind, to(["config", "create"], { kind: `service-${kind}`, name }));
      return [
        chain.Nodes[chain.StartNode].Resolver?.Default &&
          notice(
            "info",
            "All traffic goes to the healthy instances. To change that, add a ",
            create("router"),
            ", a ",
            create("splitter"),
            " or a ",
            create("resolver"),
            ".",
          ),
        h("div", { class: "bounded" }, graph(name, chain, statusOf, resolver)),
        table(
          "targets",
          [
            { name: "Target", cell: (row) => link(row.Service, addressOf(row)) },
            { name: "Subset", cell: (row) => row.ServiceSubset },
            { name: "Health", cell: (row) => healthCell(statusOf(row.ID)) },
            { name: "Filter", cell: (row) => row.Filter && mono(row.Filter) },
            { name: "Datacenter", cell: (row) => row.Datacenter },
            { name: "Connect timeout", cell: (row) => row.ConnectTimeout },
            ...otherColumn(targets, SHOWN, DEFAULT_SCOPE),
          ],
          targets,
        ),
        rules(name, chain, resolver),
      ];
    },
  );
}
