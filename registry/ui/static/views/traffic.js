/** One service's traffic: its callers and upstreams, charts, and the last minute by path, subset and route. */

import { badge, mono, sentence } from "../components/badges.js";
import { live } from "../components/live.js";
import { code, section } from "../components/page.js";
import { empty, notice } from "../components/states.js";
import { pagedTable, table } from "../components/table.js";
import { read } from "../core/api.js";
import { h } from "../core/dom.js";
import { count, latency, NONE, number, visible } from "../core/format.js";
import { to } from "../core/location.js";
import { lictor } from "../core/shell.js";
import * as sources from "../core/sources.js";
import { trafficCharts } from "./status/charts.js";
import { load, success } from "./status/header.js";
import { versionOf } from "./status/release.js";
import { neighbours } from "./topology/page.js";

const MAX_ROWS = 200;
const SHOWN_ROWS = 10;

/** @typedef {BreakdownRow | PathRow} Row */

/** @type {(name: string, cell: (row: Row) => Child, sort: (row: Row) => number) => Column<Row>} */
const figure = (name, cell, sort) => ({ name, cell, sort, numeric: true });

/** @param {"P50" | "P95" | "P99"} name */
const percentile = (name) =>
  figure(
    name,
    (row) => latency(row, name),
    (row) => row[name] ?? -1,
  );

/** @type {(name: string, field: "ClientErrors" | "Open") => Column<Row>} */
const amount = (name, field) =>
  figure(
    name,
    (row) => (row[field] ? number(row[field]) : NONE),
    (row) => row[field] ?? 0,
  );

const FIGURES = [
  figure("Rate", load, (row) => row.Rate),
  figure("Success", success, (row) => row.SuccessRate ?? 2),
  amount("4xx", "ClientErrors"),
  percentile("P50"),
  percentile("P95"),
  percentile("P99"),
];

/**
 * @param {string} service
 * @param {PathTraffic | Unavailable | null} found
 */
function byPath(service, found) {
  if (found && "code" in found)
    return h("p", { class: "hint" }, `The figures by path are not available: ${found.unavailable}`);
  if (!found?.Rows.length) return null;
  /** @param {PathRow} row */
  function request({ Method: method, Path }) {
    if (Path === "*") return "All other requests";
    const href = to(["services", service, "tap"], { start: true, method, path: Path.split(":id")[0] });
    return h("a", { href, title: "Tap these requests" }, mono(visible(`${method} ${Path}`)));
  }
  /** @type {Column<PathRow>[]} */
  const columns = [
    { name: "Request", cell: request, sort: (row) => row.Path },
    ...FIGURES,
    { name: "Last failure", cell: (row) => row.LastFailure && badge(visible(row.LastFailure), "bad") },
  ];
  return section(
    "By method and path, last minute",
    pagedTable(["path", "paths"], columns, found.Rows, SHOWN_ROWS),
    found.Note && h("p", { class: "hint" }, sentence(found.Note)),
  );
}

/**
 * @param {"Subset" | "Route"} name
 * @param {BreakdownRow[]} rows
 * @param {(text: string) => string} [label]
 */
function breakdown(name, rows, label = String) {
  if (rows.every((row) => !row.Datacenter && ["", "default"].includes(row[name] ?? ""))) return null;
  const title = `By ${name.toLowerCase()}, last minute`;
  const cell = (/** @type {BreakdownRow} */ row) =>
    h(
      "span",
      { class: "cluster" },
      row[name] ? h("code", { title: row[name] }, label(row[name])) : `No ${name.toLowerCase()}`,
      row.Datacenter && badge(row.Datacenter, "info"),
    );
  const columns = [{ name, cell }, ...FIGURES, amount("Open", "Open")];
  return section(
    title,
    table(title, columns, rows.slice(0, SHOWN_ROWS)),
    rows.length > SHOWN_ROWS &&
      h(
        "details",
        {},
        h("summary", {}, count(rows.length - SHOWN_ROWS, "more row")),
        table(title, columns, rows.slice(SHOWN_ROWS, MAX_ROWS)),
      ),
    rows.length > MAX_ROWS && notice("warn", `These are the first ${MAX_ROWS} of ${number(rows.length)} rows.`),
  );
}

/** @type {View} */
export function traffic(signal, name) {
  const history = sources.orUnavailable(`charts/${name}`, (signal) => read(sources.trafficHistory(name), signal));
  const [bySubset, byRoute] = [sources.breakdown("subsets", name), sources.breakdown("routes", name)];
  const paths = sources.orUnavailable(`paths/${name}`, (signal) => read(sources.paths(name), signal));
  const details = live(
    signal,
    [bySubset, byRoute, history, paths, sources.releaseEntry("resolver", name)],
    (subsets, routes, past, requests, resolver) => {
      const [charts, more] = past && "End" in past ? trafficCharts(past, resolver) : [];
      return [
        [charts, byPath(name, requests), more].map((part) => h("div", { class: "stack" }, part)),
        subsets.Truncated && notice("warn", "Some traffic is missing, because proxies or servers lost counts."),
        subsets.Uncounted > 0 &&
          notice(
            "warn",
            `The traffic of ${number(subsets.Uncounted)} of the calling services is missing. Native and proxyless clients, Envoys without the access log service and callers in other datacenters are not counted by subset or route.`,
          ),
        subsets.Rows.length + routes.Rows.length > 0
          ? [
              breakdown("Subset", subsets.Rows, (subset) => versionOf(resolver, subset)),
              breakdown(
                "Route",
                routes.Rows.toSorted((a, b) => b.Failures - a.Failures),
              ),
              code(
                "On the command line",
                lictor(
                  "connect stat",
                  { by: requests && "Rows" in requests && requests.Rows.length ? "path" : "subset" },
                  name,
                ),
              ),
            ]
          : !(past && "End" in past && (past.Inbound || past.Outbound || past.Forwarded)) &&
            empty(
              `No traffic was counted in the last ${subsets.Window} seconds`,
              "Only calls through the mesh are counted. Send one through a sidecar or a gateway.",
            ),
      ];
    },
  );
  return [neighbours(signal, name), details];
}
