/** The topology: the traffic of the whole mesh, or around one service, as a graph and as a table. */

import { badge } from "../../components/badges.js";
import { figures, heading, link, linkButton, section } from "../../components/page.js";
import { empty, notice } from "../../components/states.js";
import { choice, matching, noMatch, pagedTable, toolbar } from "../../components/table.js";
import { h } from "../../core/dom.js";
import { byteRate, latency, NONE, number, percent, rate } from "../../core/format.js";
import { param, to } from "../../core/location.js";
import * as sources from "../../core/sources.js";
import { load, success } from "../status/header.js";
import { protocolName, protocolsOf } from "../status/protocols.js";
import { graph } from "./graph.js";
import { liveMesh } from "./nodes.js";
import { around, byImportance, byPair, isTCP, OUTSIDE, servicesOf, titleOf, toneOf, total } from "./traffic.js";

/** @param {string} service */
const focusOn = (service) => to(["topology"], { service });

/**
 * @param {"P50" | "P95" | "P99"} name
 * @returns {Column<Edge>}
 */
const percentile = (name) => ({
  name,
  cell: (edge) => latency(edge, name),
  sort: (edge) => edge[name] ?? -1,
  numeric: true,
});

/** @param {Edge} edge */
function denied({ Denied, Source: source, Destination: destination }) {
  if (!Denied) return NONE;
  return h(
    "a",
    { href: to(["intentions", "explain"], { source, destination }), title: "Explain the decision" },
    badge(`${number(Denied)} denied`, "bad"),
  );
}

/** @type {Column<Edge>[]} */
const COLUMNS = [
  { name: "Source", cell: (edge) => link(titleOf(edge.Source), focusOn(edge.Source)), sort: (edge) => edge.Source },
  {
    name: "Destination",
    cell: (edge) => link(titleOf(edge.Destination), focusOn(edge.Destination)),
    sort: (edge) => edge.Destination,
  },
  { name: "Protocol", cell: (edge) => edge.Protocol },
  { name: "Rate", cell: load, sort: (edge) => edge.Rate, numeric: true },
  {
    name: "Success",
    cell: success,
    sort: (edge) => edge.SuccessRate ?? 2,
    numeric: true,
  },
  percentile("P50"),
  percentile("P95"),
  percentile("P99"),
  {
    name: "Open",
    cell: (edge) => (edge.Open ? number(edge.Open) : NONE),
    sort: (edge) => edge.Open ?? 0,
    numeric: true,
  },
  {
    name: "Bytes",
    cell: (edge) => (edge.ByteRate ? byteRate(edge.ByteRate) : NONE),
    sort: (edge) => edge.ByteRate ?? 0,
    numeric: true,
  },
  { name: "Denied", cell: denied, sort: (edge) => edge.Denied, numeric: true },
];

/**
 * @param {Traffic} traffic
 * @param {import("./graph.js").Style["look"]} look
 * @param {string} focus A service, or empty for the whole mesh.
 */
function content({ Edges, Protocols, Window, Truncated }, look, focus) {
  const scope = focus ? around(Edges, focus, Number(param("hops")) || 1) : Edges;
  if (!scope.length) {
    const advice =
      "Proxies report the requests and connections that they carry. Start the sidecars, and send a request through them.";
    const forwarded = focus && " A call that is sent on to another service counts for that service.";
    return empty(
      `No traffic in the last ${Window} seconds`,
      [advice, forwarded],
      "lictor connect proxy -sidecar-for=web",
    );
  }
  const statusOf = (/** @type {Edge} */ edge) => (toneOf(edge) === "plain" ? "healthy" : "problems");
  const found = new Set(matching(servicesOf(scope), (name) => [name]));
  const edges = scope.filter(
    (edge) => (found.has(edge.Source) || found.has(edge.Destination)) && [statusOf(edge), ""].includes(param("status")),
  );
  if (!edges.length) return noMatch("edges");
  const [sum, protocols] = [total(edges), protocolsOf({ Protocols })];
  const services = servicesOf(edges).filter((name) => name !== OUTSIDE);
  const lasting = total(edges.filter((edge) => !edge.Recovered));
  const rows = edges.map((edge) => ({ ...edge, Protocol: protocolName(edge, protocols.get(edge.Destination)) }));
  return [
    figures(
      ["Services · edges", `${number(services.length)} · ${number(byPair(edges).length)}`],
      edges.every(isTCP) ? ["Open connections", number(sum.Open)] : ["Requests", rate(sum.Rate)],
      ["Success", percent(sum.SuccessRate), toneOf({ ...lasting, Denied: 0 })],
      [`Denied in ${Window} s`, number(sum.Denied), sum.Denied ? "bad" : "plain"],
    ),
    Truncated && notice("warn", "The mesh has more edges than the servers keep figures for, so some are missing."),
    graph(edges, {
      href: (name) => (name === focus && name !== OUTSIDE ? to(["services", name]) : focusOn(name)),
      look,
      dimmed: (name) => !found.has(name),
      selected: focus,
    }),
    pagedTable(["row", "rows"], COLUMNS, byImportance(rows)),
  ];
}

/** @type {View} */
export function serviceTopology(signal, focus) {
  return [
    toolbar(
      "Search by service",
      choice("status", "Edges", [
        ["", "All edges"],
        ["problems", "Failing or denied"],
      ]),
      focus &&
        choice("hops", "Distance", [
          ["", "Neighbours"],
          ["2", "Two hops"],
          ["Infinity", "Whole paths"],
        ]),
    ),
    liveMesh(signal, sources.traffic, (traffic, look) => content(traffic, look, focus)),
  ];
}

/** @type {View} */
export function neighbours(signal, name) {
  return liveMesh(signal, sources.edgesOf(name), ({ Edges, isFiltered }, look) => {
    const href = (/** @type {string} */ other) => (other === OUTSIDE ? focusOn(other) : to(["services", other]));
    const style = { href, look, dimmed: () => false, selected: name };
    const parts = [
      Edges.length > 0 && h("div", { class: "stack tight bounded" }, graph(Edges, style)),
      isFiltered && h("p", { class: "hint" }, "Services that your token may not read are left out."),
    ];
    return parts.some(Boolean) && section("Callers and upstreams", parts);
  });
}

/** @type {View} */
export function topology(signal) {
  const focus = param("service");
  const summary =
    "The last minute, as the proxies report it. For TCP, they see connections and bytes, and the times are those to connect.";
  return [
    focus
      ? heading(titleOf(focus), {
          parents: [["Topology", to(["topology"])]],
          summary,
          actions: focus !== OUTSIDE && linkButton("Open service", to(["services", focus])),
        })
      : heading("Topology", { summary }),
    serviceTopology(signal, focus),
  ];
}
