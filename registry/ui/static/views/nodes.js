/** The list of nodes, and one node. */

import { address, badge, countChecks, health, metadata, mono, severity, tags, worst } from "../components/badges.js";
import { checkList } from "../components/checks.js";
import { otherFacts } from "../components/fields.js";
import { live } from "../components/live.js";
import { facts, heading, link, section } from "../components/page.js";
import { empty } from "../components/states.js";
import { healthChoice, matching, pagedTable, results, sortBy, toolbar } from "../components/table.js";
import { h } from "../core/dom.js";
import { count, hostPort, number } from "../core/format.js";
import { to } from "../core/location.js";
import * as sources from "../core/sources.js";
import { locks } from "./kv/locks.js";
import { maintenanceButton, maintenanceOf } from "./maintenance.js";
import { instanceLink, serviceLink } from "./services.js";
import { sessionTable } from "./sessions.js";

const MAX_CHECKS = 100;

/** @param {NodeDump} node */
const isServer = (node) => (node.Services ?? []).some((service) => service.ID === "consul");

/** @type {Column<NodeDump & {counts: import("../components/badges.js").Counts}>[]} */
const COLUMNS = [
  {
    name: "Node",
    cell: (row) =>
      h(
        "span",
        { class: "cluster" },
        link(row.Node, to(["nodes", row.Node])),
        isServer(row) && badge("server", "info"),
      ),
    sort: (row) => row.Node,
  },
  { name: "Health", cell: (row) => health(row.counts), sort: (row) => severity(row.counts) },
  { name: "Address", cell: (row) => address(row.Address), sort: (row) => row.Address },
  {
    name: "Instances",
    cell: (row) => number(row.Services?.length ?? 0),
    sort: (row) => row.Services?.length ?? 0,
    numeric: true,
  },
  { name: "Metadata", cell: (row) => metadata(row.Meta) },
];

/** @type {View} */
export function nodeList(signal) {
  return [
    heading("Nodes"),
    toolbar("Search by name, address or metadata", healthChoice()),
    live(signal, [sources.nodes], (nodes) => {
      if (!nodes.length)
        return empty(
          "No nodes",
          "An agent registers its node when it joins.",
          "lictor agent -data-dir=data -retry-join=SERVER",
        );
      const rows = matching(
        nodes.map((node) => ({ ...node, counts: countChecks(node.Checks ?? []) })),
        (row) => [row.Node, row.Address, ...Object.entries(row.Meta ?? {}).map((pair) => pair.join("="))],
        (row) => worst(row.counts),
      );
      return results(
        ["node", "nodes"],
        COLUMNS,
        sortBy(rows, (row) => Math.min(severity(row.counts), 2)),
      );
    }),
  ];
}

/** @type {View} */
export function node(signal, name) {
  return [
    heading(name, { parents: [["Nodes", to(["nodes"])]], actions: maintenanceButton(signal, { Node: name }) }),
    maintenanceOf(signal, { Node: name }),
    live(signal, [sources.node(name), sources.sessions(name), locks({ node: name })], (found, sessions, held) => {
      if (!found) return empty("Node not found", "It may have left the cluster.");
      const checks = Map.groupBy(found.Checks ?? [], (check) => check.ServiceID);
      const sidecars = Map.groupBy(found.Services ?? [], (service) => service.Proxy?.DestinationServiceID);
      const countsOf = (/** @type {Service} */ service) =>
        countChecks([service, ...(sidecars.get(service.ID) ?? [])].flatMap((each) => checks.get(each.ID) ?? []));
      const notable = (found.Checks ?? []).filter((check) => !check.ServiceID || check.Status !== "passing");
      return [
        facts(
          ["Health", health(countChecks(found.Checks ?? []))],
          ["Address", address(found.Address)],
          ["ID", found.ID && mono(found.ID)],
          ["Metadata", metadata(found.Meta)],
          ...otherFacts(found, ["Node", "Address", "ID", "Meta", "Services", "Checks"]),
        ),
        section(
          "Health checks",
          notable.length || !found.Checks?.length
            ? checkList(notable.slice(0, MAX_CHECKS))
            : h("p", { class: "muted" }, "The node has none of its own, and those of its instances pass."),
          notable.length > MAX_CHECKS &&
            `And ${count(notable.length - MAX_CHECKS, "more check")}, on the pages of the instances.`,
        ),
        found.Services?.length
          ? section(
              "Service instances",
              pagedTable(
                ["instance", "instances"],
                [
                  { name: "Instance", cell: (row) => instanceLink(found.Node, row), sort: (row) => row.ID },
                  { name: "Health", cell: (row) => health(countsOf(row)), sort: (row) => severity(countsOf(row)) },
                  { name: "Service", cell: (row) => serviceLink(row.Service), sort: (row) => row.Service },
                  {
                    name: "Address",
                    cell: (row) => address(row.SocketPath || hostPort(row.Address || found.Address, row.Port)),
                  },
                  { name: "Tags", cell: (row) => tags(row.Tags) },
                ],
                found.Services,
              ),
            )
          : null,
        sessions.length > 0 && section("Sessions", sessionTable(signal, sessions, held)),
      ];
    }),
  ];
}
