/** The list of services. */

import { badge, health, severity, tags, worst } from "../components/badges.js";
import { live } from "../components/live.js";
import { heading, link } from "../components/page.js";
import { empty } from "../components/states.js";
import { healthChoice, matching, results, sortBy, toolbar } from "../components/table.js";
import { h } from "../core/dom.js";
import { number } from "../core/format.js";
import { to } from "../core/location.js";
import * as sources from "../core/sources.js";

/** @typedef {ServiceSummary & {counts: import("../components/badges.js").Counts, inMesh: boolean}} Row */

/** @param {string} name */
export const serviceLink = (name) => link(name, to(["services", name, "instances"]));

/**
 * One row for each service. A sidecar has none of its own: its checks count for its service.
 * @param {ServiceSummary[]} summaries
 * @returns {Row[]}
 */
export function withSidecars(summaries) {
  const counts = () => ({ passing: 0, warning: 0, critical: 0 });
  const rows = new Map(summaries.map((each) => [each.Name, { ...each, counts: counts(), inMesh: false }]));
  const sidecars = new Set();
  for (const summary of summaries) {
    const served = (summary.ProxyFor ?? []).filter((name) => name !== summary.Name && rows.has(name));
    if (served.length) sidecars.add(summary.Name);
    for (const name of served.length ? served : [summary.Name]) {
      const row = /** @type {Row} */ (rows.get(name));
      row.inMesh ||= served.length > 0;
      row.counts.passing += summary.ChecksPassing;
      row.counts.warning += summary.ChecksWarning;
      row.counts.critical += summary.ChecksCritical;
    }
  }
  return [...rows.values()].filter((row) => row.inMesh || !sidecars.has(row.Name));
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
  { name: "Health", cell: (row) => health(row.counts), sort: (row) => severity(row.counts) },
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
