/** The list of services, with whether each works. */

import { badge, STATUSES, tags, toneOf, worst } from "../components/badges.js";
import { live } from "../components/live.js";
import { heading, link } from "../components/page.js";
import { empty, notice } from "../components/states.js";
import { healthChoice, matching, results, sortBy, toolbar } from "../components/table.js";
import { h } from "../core/dom.js";
import { count, duration, NONE, number, rate, visible } from "../core/format.js";
import { to } from "../core/location.js";
import { settings } from "../core/session.js";
import * as sources from "../core/sources.js";
import { newLeaderHint, noFigures, omittedHint, problemList, success } from "./status/header.js";
import { dockerProblems, protocolProblem } from "./status/problems.js";
import { healthyText, rank, rowsOf } from "./status/rows.js";
import { connections, isTCP } from "./topology/traffic.js";

/** @typedef {import("./status/rows.js").Row} Row */

const MAX_ADVICE = 3;

/** @param {string} name */
export const serviceLink = (name) => link(visible(name), to(["services", name]));

/**
 * @param {string} node
 * @param {{Service: string, ID: string}} service
 */
export const instanceAddress = (node, { Service, ID }) =>
  to(["services", Service, "instances", node, ID, "health-checks"]);

/**
 * @param {string} node
 * @param {{Service: string, ID: string}} service
 */
export const instanceLink = (node, service, text = service.ID) => link(text, instanceAddress(node, service));

/** @param {Row} row */
function health({ counts, alerts, jobs, jobNoun, figures, InstanceCount, ChecksPassing }) {
  const failing = STATUSES.filter((status) => status !== "passing" && counts[status]);
  const healthy = healthyText({ counts, InstanceCount });
  // passing checks get no green badge while the service does not work
  const hasBadge = InstanceCount > 0 && (failing.length > 0 || !alerts.length);
  const hints = [
    !hasBadge && (InstanceCount ? healthy : !jobs && (settings.aclEnabled ? "no visible instances" : "no instances")),
    ...failing.map((status) => `${number(counts[status])} ${status}`),
    hasBadge && !failing.length && !ChecksPassing && "no checks",
    // a container that exposes no port is registered as a job, but can be called
    jobs > 0 && `${figures?.Inbound && !InstanceCount ? number(jobs) : count(jobs, jobNoun)} running`,
  ];
  return h(
    "span",
    { class: "cluster" },
    hasBadge && badge(healthy, toneOf(worst(counts))),
    h("span", { class: "hint" }, hints.filter(Boolean).join(", ")),
    alerts.length > 0 &&
      h(
        "span",
        { class: "cluster alerts" },
        alerts.map((each) => badge(each.title, each.tone)),
      ),
  );
}

/**
 * A column of the calls to a service, or else of those that it makes. It is empty outside the mesh.
 * @param {string} name
 * @param {"Rate" | "SuccessRate" | "P95"} field
 * @param {(main: TrafficFigures, all: ServiceFigures) => Child} cell
 * @returns {Column<Row>}
 */
function figure(name, field, cell) {
  const mainOf = (/** @type {Row} */ row) => row.figures?.Inbound ?? row.figures?.Outbound;
  return {
    name,
    cell: (row) => {
      const main = mainOf(row);
      return main && row.figures ? cell(main, row.figures) : (row.inMesh || row.Kind) && NONE;
    },
    sort: (row) => mainOf(row)?.[field] ?? (field === "SuccessRate" ? 2 : -1),
    numeric: true,
  };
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
        row.jobs > 0 && !row.InstanceCount && !row.figures?.Inbound && badge(row.jobNoun),
        row.rolloutStep && badge(`rollout at ${row.rolloutStep}%`, "info"),
      ),
    sort: (row) => row.Name,
  },
  { name: "Health", cell: health, sort: rank },
  figure("Rate", "Rate", (main, { Inbound, Open }) => {
    const note = [!Inbound && "outgoing", isTCP(main) && "TCP"].filter(Boolean).join(" ");
    const load = isTCP(main) ? connections({ Open, Rate: main.Rate }) : rate(main.Rate);
    return [note && h("span", { class: "hint qualifier" }, note), load];
  }),
  figure("Success", "SuccessRate", success),
  figure("P95", "P95", (main) => (isTCP(main) ? NONE : duration(main.P95))),
  { name: "Tags", cell: (row) => tags(row.Tags) },
];

/** @type {View} */
export function serviceList(signal) {
  return [
    heading("Services"),
    toolbar("Search by name or tag", healthChoice()),
    live(
      signal,
      [
        sources.services,
        { ...sources.figures, background: false },
        sources.findings,
        sources.splitters,
        sources.dockerSyncs,
      ],
      (summaries, found, diagnosis, splitters, dockerSyncs) => {
        const traffic = found && "Services" in found ? found : null;
        const all = rowsOf(summaries, traffic, diagnosis, splitters);
        if (!all.length)
          return empty("No services", "Register one with an agent.", "lictor services register -name=web -port=8080");
        const hasMesh = all.some((row) => row.inMesh || row.Kind || row.figures);
        const rows = matching(
          sortBy(all, (row) => row.Name),
          (row) => [row.Name, row.Kind, ...(row.Tags ?? [])],
          (row) => ["critical", "critical", "warning", "passing"][rank(row)],
        );
        const shown = new Set(rows.map((row) => row.Name));
        const advice = (traffic?.Protocols ?? []).filter((each) => shown.has(each.Service)).flatMap(protocolProblem);
        const docker = dockerProblems(dockerSyncs);
        return [
          h(
            "div",
            { class: "stack" },
            docker.length > 0 && problemList(docker, MAX_ADVICE),
            hasMesh && found && ("code" in found ? noFigures(found) : newLeaderHint(found.Window)),
            advice.length > 0 &&
              problemList(
                sortBy(advice, (each) => ["bad", "warn", "info"].indexOf(each.tone)),
                MAX_ADVICE,
              ),
            traffic?.Truncated &&
              notice("warn", "Some figures may be missing, because there are more than the leader keeps."),
          ),
          results(
            ["service", "services"],
            COLUMNS.filter((column) => hasMesh || !column.numeric),
            sortBy(rows, rank),
          ),
          omittedHint(diagnosis.Checks),
        ];
      },
    ),
  ];
}
