/** The running proxies, and the configuration that they rejected or cannot follow. */

import { badge, time } from "../components/badges.js";
import { otherColumn } from "../components/fields.js";
import { live } from "../components/live.js";
import { heading, link } from "../components/page.js";
import { empty } from "../components/states.js";
import { choice, matching, results, sortBy, toolbar } from "../components/table.js";
import { h } from "../core/dom.js";
import { to } from "../core/location.js";
import * as sources from "../core/sources.js";
import { serviceLink } from "./services.js";

const DATA_PLANES = new Map(Object.entries({ builtin: "Built-in", envoy: "Envoy", grpc: "gRPC" }));

/** @param {ProxyReport} proxy */
function statusOf({ Rejected, Unsupported }) {
  if (Rejected.length) return "critical";
  return Unsupported.length ? "warning" : "passing";
}

/** @param {ProxyReport} proxy */
function configuration(proxy) {
  if (statusOf(proxy) === "passing") return badge("accepted", "good");
  return [
    proxy.Rejected.map((text) => h("p", {}, badge("rejected", "bad"), " ", text)),
    proxy.Unsupported.map((text) => h("p", {}, badge("unsupported", "warn"), " ", text)),
  ];
}

/** @type {Column<ProxyReport>[]} */
const COLUMNS = [
  { name: "Proxy", cell: (row) => h("strong", {}, row.ProxyID), sort: (row) => row.ProxyID },
  { name: "Service", cell: (row) => serviceLink(row.Service), sort: (row) => row.Service },
  { name: "Node", cell: (row) => link(row.Node, to(["nodes", row.Node])), sort: (row) => row.Node },
  {
    name: "Data plane",
    cell: (row) => `${DATA_PLANES.get(row.DataPlane) ?? row.DataPlane} ${row.Version}`,
    sort: (row) => row.DataPlane + row.Version,
  },
  {
    name: "Certificate expires",
    cell: (row) => time(row.CertificateExpiry * 1000),
    sort: (row) => row.CertificateExpiry,
  },
  { name: "Configuration", cell: configuration },
];

const SHOWN = ["ProxyID", "Service", "Node", "DataPlane", "Version", "CertificateExpiry", "Rejected", "Unsupported"];

/** @type {View} */
export function proxies(signal) {
  return [
    heading("Proxies", { summary: "Every running proxy, as it reports itself." }),
    toolbar(
      "Search by proxy, service, node or problem",
      choice("status", "Configuration", [
        ["", "Any state"],
        ["critical", "Rejected"],
        ["warning", "Unsupported"],
        ["passing", "Accepted"],
      ]),
    ),
    live(signal, [sources.proxies], (all) => {
      if (!all.length)
        return empty(
          "No proxies are running",
          "Register a service with a sidecar, and start it.",
          "lictor connect proxy -sidecar-for=web",
        );
      const rows = matching(
        all,
        (row) => [row.ProxyID, row.Service, row.Node, row.DataPlane, ...row.Rejected, ...row.Unsupported],
        statusOf,
      );
      return results(
        ["proxy", "proxies"],
        [...COLUMNS, ...otherColumn(rows, SHOWN)],
        sortBy(rows, (row) => ["critical", "warning", "passing"].indexOf(statusOf(row))),
      );
    }),
  ];
}
