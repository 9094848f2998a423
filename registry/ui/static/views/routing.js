/** A service's discovery chain as a diagram: router, splitters, targets and failover. */

import { badge, mono } from "../components/badges.js";
import { diagram } from "../components/diagram.js";
import { nested, otherColumn, remaining } from "../components/fields.js";
import { live } from "../components/live.js";
import { link, section } from "../components/page.js";
import { notice } from "../components/states.js";
import { table } from "../components/table.js";
import { httpMatch } from "../core/format.js";
import { to } from "../core/location.js";
import * as sources from "../core/sources.js";
import { versionOf } from "./status/release.js";
import { deadEnds, healthText, readTargets } from "./status/targets.js";

/** @typedef {(id: string) => {status?: string, tone?: Tone}} StatusOf */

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
    for (const [index, route] of (Routes ?? []).entries()) {
      const lines = `${index + 1}. ${httpMatch(route.Definition.Match?.HTTP)}`.split(", ");
      arrows.push({ from: key, to: idOf(route.NextNode), lines });
    }
    for (const split of Splits ?? [])
      arrows.push({ from: key, to: idOf(split.NextNode), lines: [`${split.Weight ?? 0}%`] });
    for (const [index, target] of (Resolver?.Failover?.Targets ?? []).entries()) {
      arrows.push({ from: idOf(key), to: target, lines: [`failover ${index + 1}`], dashed: true });
    }
  }
  for (const [id, target] of Object.entries(chain.Targets)) {
    const detail = `${target.ServiceSubset ? `subset ${versionOf(resolver, target.ServiceSubset)}` : "all"} in ${target.Datacenter}`;
    boxes.push({ id, title: target.Service, detail, href: addressOf(target), ...statusOf(id) });
  }
  return diagram(
    `Routing of ${name}`,
    boxes,
    arrows
      .filter((arrow) => arrow.from !== arrow.to)
      .map((arrow) => (statusOf(arrow.to).tone === "bad" ? { ...arrow, tone: "bad" } : arrow)),
  );
}

/**
 * What routes and splits do besides choosing a destination: timeouts, retries, rewrites and headers.
 * @param {Chain} chain
 */
function rules(chain) {
  const rows = Object.values(chain.Nodes).flatMap(({ Routes = [], Splits = [] }) => [
    ...Routes.map(({ Definition: { Match, ...rest } }, index) => ({
      rule: `Route ${index + 1}: ${httpMatch(Match?.HTTP)}`,
      rest,
    })),
    ...Splits.map(({ Weight, Definition }) => ({
      rule: `Split of ${Weight ?? 0}%`,
      rest: remaining(Definition ?? {}, ["Weight"]),
    })),
  ]);
  /** @type {Column<(typeof rows)[number]>[]} */
  const columns = [
    { name: "Rule", cell: (row) => row.rule },
    { name: "Settings", cell: (row) => nested(row.rest) },
  ];
  return rows.length > 0 && section("Routes and splits", table("routes and splits", columns, rows));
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
        graph(name, chain, statusOf, resolver),
        table(
          "targets",
          [
            { name: "Target", cell: (row) => link(row.Service, addressOf(row)) },
            { name: "Subset", cell: (row) => row.ServiceSubset },
            { name: "Health", cell: (row) => healthCell(statusOf(row.ID)) },
            { name: "Filter", cell: (row) => row.Filter && mono(row.Filter) },
            { name: "Datacenter", cell: (row) => row.Datacenter },
            { name: "Connect timeout", cell: (row) => row.ConnectTimeout },
            ...otherColumn(targets, SHOWN, { Namespace: "default", Partition: "default" }),
          ],
          targets,
        ),
        rules(chain),
      ];
    },
  );
}
