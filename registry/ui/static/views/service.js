/** One service: its tabs, and its instances. */

import { address, badge, countChecks, health, severity, tags, worst } from "../components/badges.js";
import { checksOf, messageOf, worstFailing } from "../components/checks.js";
import { live, once } from "../components/live.js";
import { heading, link, linkButton, tabs } from "../components/page.js";
import { empty } from "../components/states.js";
import { healthChoice, matching, results, sortBy, toolbar } from "../components/table.js";
import { read } from "../core/api.js";
import { h } from "../core/dom.js";
import { hostPort } from "../core/format.js";
import { datacenter, to } from "../core/location.js";
import { settings } from "../core/session.js";
import { lictor } from "../core/shell.js";
import * as sources from "../core/sources.js";
import { dns } from "./dns.js";
import { ALL_GATEWAYS, UNCOUNTED_GATEWAYS, unlessGateway } from "./gateway.js";
import { timeline } from "./history/timeline.js";
import { intentionsOf } from "./intentions/service.js";
import { maintenanceButton, maintenanceOf } from "./maintenance.js";
import { routing } from "./routing.js";
import { instanceLink } from "./services.js";
import { statusHeader } from "./status/header.js";
import { OPEN } from "./status/rows.js";
import { tap } from "./tap/page.js";
import { serviceTopology } from "./topology/page.js";
import { traffic } from "./traffic.js";

/** @type {[path: string, text: string, view: View][]} */
const TABS = [
  ["traffic", "Traffic", unlessGateway(UNCOUNTED_GATEWAYS, traffic)],
  ["instances", "Instances", instances],
  ["topology", "Topology", unlessGateway(UNCOUNTED_GATEWAYS, serviceTopology)],
  ["tap", "Tap", tap],
  ["routing", "Routing", unlessGateway(ALL_GATEWAYS, routing)],
  ["intentions", "Intentions", intentionsOf],
  ["dns", "DNS", dns],
  ["timeline", "Timeline", timeline],
];

/**
 * A service opens on its traffic, or on its instances if no traffic is known.
 * @param {AbortSignal} signal
 * @param {string} name
 */
async function firstTab(signal, name) {
  const none = { Window: 0, Truncated: false, Services: [] };
  const { Services } = await read({ ...sources.serviceTraffic(name), fallback: none }, signal);
  return TABS[Services.length ? 0 : 1];
}

/** @type {View} */
export function service(signal, name, tab) {
  const chosen = TABS.find(([path]) => path === tab);
  /** @param {(typeof TABS)[number]} tab */
  const show = ([, current, view]) => [
    tabs(
      TABS.map(([path, text]) => [text, to(["services", name, path])]),
      current,
    ),
    view(signal, name),
  ];
  const actions = [
    dashboard(name),
    linkButton("Config entries", to(["config"], { filter: name })),
    maintenanceButton(signal, { ServiceName: name }),
  ];
  return [
    heading(name, { parents: [["Services", to(["services"])]], actions }),
    statusHeader(signal, name, { collapsed: tab === "tap" }),
    chosen ? show(chosen) : once(signal, "service:read", () => firstTab(signal, name).then(show)),
  ];
}

/**
 * The link to `ui_config.dashboard_url_templates.service`: the only one that leaves the agent.
 * @param {string} name
 */
function dashboard(name) {
  if (!/^https?:\/\//i.test(settings.dashboard)) return null;
  const values = new Map([
    ["Service.Name", name],
    ["Datacenter", datacenter()],
  ]);
  const anchor = h("a", { class: "button", target: "_blank", rel: "noopener noreferrer" }, "Open dashboard");
  anchor.href = settings.dashboard.replace(/\{\{\s*([\w.]+)\s*\}\}/g, (_, variable) =>
    encodeURIComponent(values.get(variable) ?? "default"),
  );
  return anchor;
}

/** @param {Instance} instance */
export const addressOf = ({ Node, Service }) =>
  Service.SocketPath || hostPort(Service.Address || Node.Address, Service.Port);

/** @param {Instance} instance */
export const openMark = ({ Checks }) =>
  Checks.some((check) => `\n${check.Notes}`.includes(`\n${OPEN}: `)) && badge(OPEN, "warn");

/**
 * A function that finds the sidecar of an instance among `proxies`.
 * @param {Instance[]} proxies
 */
export function sidecarFinder(proxies) {
  const byInstance = new Map(
    proxies.map((each) => [`${each.Node.Node}\n${each.Service.Proxy?.DestinationServiceID}`, each]),
  );
  return (/** @type {Instance} */ { Node, Service }) => byInstance.get(`${Node.Node}\n${Service.ID}`);
}

/** @type {View} */
function instances(signal, name) {
  return [
    maintenanceOf(signal, { ServiceName: name }),
    toolbar("Search by ID, version, node, address or tag", healthChoice()),
    live(signal, [sources.instances(name), sources.sidecars(name), sources.jobs(name)], (served, proxies, jobs) => {
      const found = [...served, ...jobs];
      if (!found.length) {
        return empty(
          "No instances",
          "No instance of this service is registered.",
          lictor("services register", { datacenter: false, name, port: 8080 }),
        );
      }
      const sidecarOf = sidecarFinder(proxies);
      const all = found.map((each) => {
        const sidecar = sidecarOf(each);
        const checks = checksOf(each, sidecar);
        return {
          ...each,
          sidecar,
          isJob: jobs.includes(each),
          isPod: Boolean(each.Service.Meta?.["pod-name"]),
          version: each.Service.Meta?.version ?? "",
          counts: countChecks(checks),
          failing: worstFailing(checks),
        };
      });
      const rows = matching(
        all,
        (row) => [row.Service.ID, row.version, row.Node.Node, addressOf(row), ...(row.Service.Tags ?? [])],
        (row) => worst(row.counts),
      );
      /** @type {Column<(typeof all)[number]>} */
      const version = { name: "Version", cell: (row) => row.version, sort: (row) => row.version };
      return results(
        ["instance", "instances"],
        [
          {
            name: "Instance",
            cell: (row) =>
              h(
                "span",
                { class: "cluster" },
                instanceLink(
                  row.Node.Node,
                  row.Service,
                  row.isJob ? row.Service.ID.replace(/-sidecar-proxy$/, "") : undefined,
                ),
                row.isJob && badge(row.isPod ? "client" : "job"),
                row.sidecar && badge(row.isPod ? "mesh" : "sidecar", "info"),
                openMark(row),
              ),
            sort: (row) => row.Service.ID,
          },
          ...(all.some((row) => row.version) ? [version] : []),
          {
            name: "Health",
            cell: ({ counts, failing }) => [health(counts), failing && h("p", { class: "hint" }, messageOf(failing))],
            sort: (row) => severity(row.counts),
          },
          {
            name: "Node",
            cell: (row) => link(row.Node.Node, to(["nodes", row.Node.Node])),
            sort: (row) => row.Node.Node,
          },
          { name: "Address", cell: (row) => !row.isJob && address(addressOf(row)), sort: addressOf },
          { name: "Tags", cell: (row) => tags(row.Service.Tags) },
        ],
        sortBy(rows, (row) => severity(row.counts)),
      );
    }),
  ];
}
