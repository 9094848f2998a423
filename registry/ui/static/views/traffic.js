/** One service's traffic of the last minute, by subset and by route. */

import { badge } from "../components/badges.js";
import { live } from "../components/live.js";
import { code, section } from "../components/page.js";
import { empty, notice } from "../components/states.js";
import { table } from "../components/table.js";
import { h } from "../core/dom.js";
import { latency, NONE, number, percent, rate } from "../core/format.js";
import { lictor } from "../core/shell.js";
import * as sources from "../core/sources.js";
import { toneOf } from "./topology/traffic.js";

const MAX_ROWS = 200;

/** @type {(name: string, cell: (row: BreakdownRow) => Child) => Column<BreakdownRow>} */
const figure = (name, cell) => ({ name, cell, numeric: true });

/** @type {Column<BreakdownRow>[]} */
const FIGURES = [
  { name: "Protocol", cell: (row) => row.Protocol },
  figure("Rate", (row) => rate(row.Rate)),
  figure("Success", (row) => h("span", { class: `text-${toneOf({ ...row, Denied: 0 })}` }, percent(row.SuccessRate))),
  figure("4xx", (row) => (row.ClientErrors ? number(row.ClientErrors) : NONE)),
  figure("p50", (row) => latency(row, "P50")),
  figure("p95", (row) => latency(row, "P95")),
  figure("p99", (row) => latency(row, "P99")),
  figure("Open", (row) => (row.Open ? number(row.Open) : NONE)),
];

/**
 * @param {"Subset" | "Route"} name
 * @param {BreakdownRow[]} rows
 */
function breakdown(name, rows) {
  if (!rows.length) return null;
  const title = `By ${name.toLowerCase()}`;
  const cell = (/** @type {BreakdownRow} */ row) =>
    h(
      "span",
      { class: "cluster" },
      row[name] ? h("code", {}, row[name]) : `No ${name.toLowerCase()}`,
      row.Datacenter && badge(row.Datacenter, "info"),
    );
  return section(
    title,
    table(title, [{ name, cell }, ...FIGURES], rows.slice(0, MAX_ROWS)),
    rows.length > MAX_ROWS && notice("warn", `These are the first ${MAX_ROWS} of ${number(rows.length)} rows.`),
  );
}

/** @type {View} */
export function traffic(signal, name) {
  return live(signal, [sources.breakdown("subsets", name), sources.breakdown("routes", name)], (subsets, routes) => [
    subsets.Truncated && notice("warn", "Some traffic is missing, because proxies or servers lost counts."),
    subsets.Uncounted > 0 &&
      notice(
        "warn",
        `The traffic of ${number(subsets.Uncounted)} of the calling services is missing. Native and proxyless clients, older proxies, Envoys without the access log service and callers in other datacenters are not counted by subset or route.`,
      ),
    subsets.Rows.length + routes.Rows.length > 0
      ? [
          h("p", { class: "hint" }, `The last ${subsets.Window} seconds, as the callers' proxies report them.`),
          breakdown("Subset", subsets.Rows),
          breakdown("Route", routes.Rows),
          code("On the command line", lictor("connect stat", { by: "subset" }, name)),
        ]
      : empty(
          `No traffic was counted in the last ${subsets.Window} seconds`,
          "Send a request to this service through a sidecar or a gateway.",
        ),
  ]);
}
