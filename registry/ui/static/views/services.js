/** The list of services, with whether each works. */

import { badge, STATUSES, tags, toneOf, worst } from "../components/badges.js";
import { live } from "../components/live.js";
import { heading, link } from "../components/page.js";
import { empty, notice } from "../components/states.js";
import { healthChoice, matching, results, sortBy, toolbar } from "../components/table.js";
import { read } from "../core/api.js";
import { h } from "../core/dom.js";
import { count, duration, NONE, number, rate } from "../core/format.js";
import { to } from "../core/location.js";
import * as sources from "../core/sources.js";
import { findingsByService, isAboutUpstream } from "./status/findings.js";
import { newLeaderHint, noFigures, omittedHint, success } from "./status/header.js";
import { rolloutOf } from "./status/release.js";
import { symptomsOf } from "./status/symptoms.js";

/**
 * `counts` are of instances, each with the worst status of its own, its node's and its sidecar's checks.
 * @typedef {ServiceSummary & {counts: import("../components/badges.js").Counts, inMesh: boolean, jobs: number}} Summary
 * @typedef {{title: string, tone: Tone, isUpstream?: boolean}} Alert
 * @typedef {Summary & {figures?: ServiceFigures, alerts: Alert[], rolloutStep?: number}} Row
 */

/** @param {string} name */
export const serviceLink = (name) => link(name, to(["services", name, "instances"]));

/**
 * `summaries`, and one without instances for each of `names` that they lack.
 * @param {ServiceSummary[]} summaries
 * @param {string[]} names
 * @returns {ServiceSummary[]}
 */
function including(summaries, names) {
  const missing = new Set(names);
  for (const each of summaries) missing.delete(each.Name);
  const none = { Tags: null, Nodes: null, InstanceCount: 0, ChecksPassing: 0, ChecksWarning: 0, ChecksCritical: 0 };
  return [...summaries, ...[...missing].map((Name) => ({ ...none, Name }))];
}

/**
 * One row for each service. A sidecar has none of its own: its checks count for its service. A job has only
 * a proxy, and gets a row under its own name.
 * @param {ServiceSummary[]} registered
 * @returns {Summary[]}
 */
export function withSidecars(registered) {
  const summaries = including(
    registered,
    registered.flatMap((each) => (each.JobCount && each.ProxyFor) || []),
  );
  const names = new Set(summaries.map((each) => each.Name));
  const servedBy = (/** @type {ServiceSummary} */ { ProxyFor = [], Name }) =>
    ProxyFor.filter((name) => name !== Name && names.has(name));
  const pairs = summaries.flatMap((sidecar) => servedBy(sidecar).map((name) => ({ name, sidecar })));
  const sidecars = Map.groupBy(pairs, (pair) => pair.name);
  return summaries
    .filter((each) => sidecars.has(each.Name) || !servedBy(each).length)
    .map((each) => {
      const own = (sidecars.get(each.Name) ?? []).map((pair) => pair.sidecar);
      const jobs = own.reduce((sum, sidecar) => sum + (sidecar.JobCount ?? 0), 0);
      return { ...each, counts: countInstances(each, own), inMesh: own.length > 0, jobs };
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

/**
 * What is wrong besides failing checks. A finding is named only if the traffic shows nothing as bad.
 * @param {string} name
 * @param {ServiceFigures | undefined} figures
 * @param {import("./status/findings.js").ServiceFinding[]} findings
 * @returns {Alert[]}
 */
function alertsOf(name, figures, findings) {
  const symptoms = [...new Map(symptomsOf(figures).map((each) => [each.title, each])).values()];
  const others = findings.filter((each) => each.code !== "service-no-healthy-instance");
  if (!others.length || symptoms.some((each) => each.tone === "bad")) return symptoms;
  const isUpstream = others.every((each) => isAboutUpstream(each, name));
  return [...symptoms, { title: count(others.length, "finding"), tone: others[0].tone, isUpstream }];
}

/**
 * A sort key: what fails by itself, what has a failing upstream, warnings, and the rest.
 * @param {Row} row
 */
function rank({ counts, alerts }) {
  const errors = alerts.filter((each) => each.tone === "bad");
  if (counts.critical) return 0;
  if (errors.length) return errors.some((each) => each.isUpstream) ? 1 : 0;
  return counts.warning || alerts.length ? 2 : 3;
}

/** @param {Row} row */
function health({ counts, alerts, jobs, InstanceCount, ChecksPassing }) {
  const failing = STATUSES.filter((status) => status !== "passing" && counts[status]);
  const healthy = `${number(counts.passing)} of ${count(InstanceCount, "instance")} healthy`;
  // passing checks get no green badge while the service does not work
  const hasBadge = InstanceCount > 0 && (failing.length > 0 || !alerts.length);
  const hints = [
    !hasBadge && (InstanceCount ? healthy : !jobs && "no instances"),
    ...failing.map((status) => `${number(counts[status])} ${status}`),
    hasBadge && !failing.length && !ChecksPassing && "no checks",
    jobs > 0 && `${count(jobs, "job")} running`,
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
        row.jobs > 0 && !row.InstanceCount && badge("job"),
        row.rolloutStep && badge(`rollout at ${row.rolloutStep}%`, "info"),
      ),
    sort: (row) => row.Name,
  },
  { name: "Health", cell: health, sort: rank },
  figure("Rate", "Rate", (main, { Inbound, Open }) => {
    const notes = [!Inbound && "outgoing", main.Protocol === "tcp" && (Open ? `TCP, ${number(Open)} open` : "TCP")];
    return [
      notes.some(Boolean) && h("span", { class: "hint qualifier" }, notes.filter(Boolean).join(" ")),
      rate(main.Rate),
    ];
  }),
  figure("Success", "SuccessRate", success),
  figure("P95", "P95", (main) => duration(main.P95)),
  { name: "Tags", cell: (row) => tags(row.Tags) },
];

/**
 * A service without instances is listed too while calls to it fail.
 * @param {ServiceSummary[]} summaries
 * @param {ServiceFigures[]} traffic
 * @param {Diagnosis} diagnosis
 * @param {ConfigEntry[]} splitters
 * @returns {Row[]}
 */
function rowsOf(summaries, traffic, diagnosis, splitters) {
  const figures = new Map(traffic.map((each) => [each.Service, each]));
  const steps = new Map(splitters.map((each) => [each.Name, rolloutOf(each)?.step]));
  const findings = findingsByService(diagnosis);
  const failing = traffic.filter((each) => each.Inbound?.Failures).map((each) => each.Service);
  return withSidecars(including(summaries, failing)).map((row) => ({
    ...row,
    figures: figures.get(row.Name),
    alerts: alertsOf(row.Name, figures.get(row.Name), findings.get(row.Name) ?? []),
    rolloutStep: steps.get(row.Name),
  }));
}

/** @type {View} */
export function serviceList(signal) {
  const figures = sources.orUnavailable("figures", (signal) => read(sources.serviceTraffic(), signal));
  return [
    heading("Services"),
    toolbar("Search by name or tag", healthChoice()),
    live(
      signal,
      [sources.services, { ...figures, background: false }, sources.findings, sources.splitters],
      (summaries, found, diagnosis, splitters) => {
        const traffic = found && "Services" in found ? found : null;
        const all = rowsOf(summaries, traffic?.Services ?? [], diagnosis, splitters);
        if (!all.length)
          return empty("No services", "Register one with an agent.", "lictor services register -name=web -port=8080");
        const hasMesh = all.some((row) => row.inMesh || row.Kind || row.figures);
        const rows = matching(
          sortBy(all, (row) => row.Name),
          (row) => [row.Name, row.Kind, ...(row.Tags ?? [])],
          (row) => ["critical", "critical", "warning", "passing"][rank(row)],
        );
        return [
          h(
            "div",
            { class: "stack" },
            hasMesh && found && ("code" in found ? noFigures(found) : newLeaderHint(found.Window)),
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
