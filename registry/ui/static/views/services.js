/** The list of services. */

import { badge, STATUSES, severity, tags, toneOf, worst } from "../components/badges.js";
import { live } from "../components/live.js";
import { heading, link } from "../components/page.js";
import { empty } from "../components/states.js";
import { healthChoice, matching, results, sortBy, toolbar } from "../components/table.js";
import { h } from "../core/dom.js";
import { count, number } from "../core/format.js";
import { to } from "../core/location.js";
import * as sources from "../core/sources.js";

/**
 * `counts` are of instances, each with the worst status of its own, its node's and its sidecar's checks.
 * @typedef {ServiceSummary & {counts: import("../components/badges.js").Counts, inMesh: boolean}} Row
 */

/** @param {string} name */
export const serviceLink = (name) => link(name, to(["services", name, "instances"]));

/**
 * One row for each service. A sidecar has none of its own: its checks count for its service.
 * @param {ServiceSummary[]} summaries
 * @returns {Row[]}
 */
export function withSidecars(summaries) {
  const names = new Set(summaries.map((each) => each.Name));
  const servedBy = (/** @type {ServiceSummary} */ { ProxyFor = [], Name }) =>
    ProxyFor.filter((name) => name !== Name && names.has(name));
  const pairs = summaries.flatMap((sidecar) => servedBy(sidecar).map((name) => ({ name, sidecar })));
  const sidecars = Map.groupBy(pairs, (pair) => pair.name);
  return summaries
    .filter((each) => sidecars.has(each.Name) || !servedBy(each).length)
    .map((each) => {
      const own = (sidecars.get(each.Name) ?? []).map((pair) => pair.sidecar);
      return { ...each, counts: countInstances(each, own), inMesh: own.length > 0 };
    });
}

/**
 * @param {ServiceSummary} service
 * @param {ServiceSummary[]} sidecars
 */
function countInstances(service, sidecars) {
  const nodes = new Set(sidecars.length ? service.Nodes : []);
  const unhealthy = [
    ...(service.Unhealthy ?? []),
    ...sidecars.flatMap((each) => each.Unhealthy ?? []).filter((each) => nodes.has(each.Node)),
  ];
  const instances = [...Map.groupBy(unhealthy, (each) => JSON.stringify([each.Node, each.ID.toLowerCase()])).values()];
  const total = service.InstanceCount; // a sidecar may outlive its instance
  const critical = Math.min(instances.filter((all) => all.some((each) => each.Status === "critical")).length, total);
  const warning = Math.min(instances.length, total) - critical;
  return { passing: total - critical - warning, warning, critical };
}

/** @param {Row} row */
function health({ counts, InstanceCount, ChecksPassing }) {
  const failing = STATUSES.filter((status) => status !== "passing" && counts[status]);
  return h(
    "span",
    { class: "cluster" },
    badge(`${number(counts.passing)} of ${count(InstanceCount, "instance")} healthy`, toneOf(worst(counts))),
    h(
      "span",
      { class: "hint" },
      failing.map((status) => `${number(counts[status])} ${status}`).join(", ") || (!ChecksPassing && "no checks"),
    ),
  );
}

/** @type {Column<Row>[]} */
const COLUMNS = [
  {
    name: "Service",
    cell: (row) =>
      h(
        "span",
        { class: "cluster" },
        serviceLink(row.Name),
        row.inMesh && badge("mesh", "info"),
        row.Kind && badge(row.Kind),
      ),
    sort: (row) => row.Name,
  },
  { name: "Health", cell: health, sort: (row) => severity(row.counts) },
  { name: "Instances", cell: (row) => number(row.InstanceCount), sort: (row) => row.InstanceCount, numeric: true },
  { name: "Tags", cell: (row) => tags(row.Tags) },
];

/** @type {View} */
export function serviceList(signal) {
  return [
    heading("Services"),
    toolbar("Search by name or tag", healthChoice()),
    live(signal, [sources.services], (summaries) => {
      if (!summaries.length)
        return empty("No services", "Register one with an agent.", "lictor services register -name=web -port=8080");
      const rows = matching(
        withSidecars(summaries),
        (row) => [row.Name, row.Kind, ...(row.Tags ?? [])],
        (row) => worst(row.counts),
      );
      return results(
        ["service", "services"],
        COLUMNS,
        sortBy(rows, (row) => Math.min(severity(row.counts), 2)),
      );
    }),
  ];
}
