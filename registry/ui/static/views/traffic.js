/** One service's traffic: charts, and the last minute by subset and by route. */

import { badge } from "../components/badges.js";
import { live } from "../components/live.js";
import { code, section } from "../components/page.js";
import { empty, notice } from "../components/states.js";
import { table } from "../components/table.js";
import { read } from "../core/api.js";
import { h } from "../core/dom.js";
import { latency, NONE, number, rate } from "../core/format.js";
import { lictor } from "../core/shell.js";
import * as sources from "../core/sources.js";
import { trafficCharts } from "./status/charts.js";
import { success } from "./status/header.js";
import { versionOf } from "./status/release.js";

const MAX_ROWS = 200;

/** @type {(name: string, cell: (row: BreakdownRow) => Child) => Column<BreakdownRow>} */
const figure = (name, cell) => ({ name, cell, numeric: true });

/** @type {Column<BreakdownRow>[]} */
const FIGURES = [
  { name: "Protocol", cell: (row) => row.Protocol },
  figure("Rate", (row) => rate(row.Rate)),
  figure("Success", success),
  figure("4xx", (row) => (row.ClientErrors ? number(row.ClientErrors) : NONE)),
  figure("p50", (row) => latency(row, "P50")),
  figure("p95", (row) => latency(row, "P95")),
  figure("p99", (row) => latency(row, "P99")),
  figure("Open", (row) => (row.Open ? number(row.Open) : NONE)),
];

/**
 * @param {"Subset" | "Route"} name
 * @param {BreakdownRow[]} rows
 * @param {(text: string) => string} [label]
 */
function breakdown(name, rows, label = String) {
  if (!rows.length) return null;
  const title = `By ${name.toLowerCase()}`;
  const cell = (/** @type {BreakdownRow} */ row) =>
    h(
      "span",
      { class: "cluster" },
      row[name] ? h("code", { title: row[name] }, label(row[name])) : `No ${name.toLowerCase()}`,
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
  const history = sources.orUnavailable(`charts/${name}`, (signal) => read(sources.trafficHistory(name), signal));
  const [bySubset, byRoute] = [sources.breakdown("subsets", name), sources.breakdown("routes", name)];
  return live(
    signal,
    [bySubset, byRoute, history, sources.releaseEntry("resolver", name)],
    (subsets, routes, past, resolver) => [
      h("div", { class: "stack" }, past && "End" in past && trafficCharts(past, resolver)),
      subsets.Truncated && notice("warn", "Some traffic is missing, because proxies or servers lost counts."),
      subsets.Uncounted > 0 &&
        notice(
          "warn",
          `The traffic of ${number(subsets.Uncounted)} of the calling services is missing. Native and proxyless clients, older proxies, Envoys without the access log service and callers in other datacenters are not counted by subset or route.`,
        ),
      subsets.Rows.length + routes.Rows.length > 0
        ? [
            breakdown("Subset", subsets.Rows, (subset) => versionOf(resolver, subset)),
            breakdown("Route", routes.Rows),
            h(
              "p",
              { class: "hint" },
              `The tables cover the last ${subsets.Window} seconds, as the callers' proxies report them.`,
            ),
            code("On the command line", lictor("connect stat", { by: "subset" }, name)),
          ]
        : !(past && "End" in past && (past.Inbound || past.Outbound)) &&
          empty(
            `No traffic was counted in the last ${subsets.Window} seconds`,
            "Only calls through the mesh are counted. Send one through a sidecar or a gateway.",
          ),
    ],
  );
}
