/** Each service with its health, figures and marks, for the list and the topology. No DOM. */

import { count, number } from "../../core/format.js";
import { findingsByService, isAboutUpstream } from "./findings.js";
import { PROTOCOL_FINDING, protocolMark, protocolsOf } from "./protocols.js";
import { rolloutOf } from "./release.js";
import { symptomsOf } from "./symptoms.js";

/**
 * `counts` are of instances, each with the worst status of its own, its node's and its sidecar's checks.
 * @typedef {ServiceSummary & {counts: import("../../components/badges.js").Counts, inMesh: boolean, jobs: number, jobNoun: string}} Summary
 * @typedef {{title: string, tone: Tone, isUpstream?: boolean}} Alert
 * @typedef {Summary & {figures?: ServiceFigures, alerts: Alert[], rolloutStep?: number}} Row
 */

/** The mark of an instance that can be called without its sidecar. It also begins a line in the notes of a check. */
export const OPEN = "Open around the mesh";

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
 * a proxy, and gets a row under its own name. So does a pod without a port, which is called a client.
 * @param {ServiceSummary[]} registered
 * @returns {Summary[]}
 */
function withSidecars(registered) {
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
      const hasPods = own.some((sidecar) => sidecar.ExternalSources?.includes("kubernetes"));
      const jobNoun = hasPods ? "client" : "job";
      return { ...each, counts: countInstances(each, own), inMesh: own.length > 0, jobs, jobNoun };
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
 * @param {import("./findings.js").ServiceFinding[]} findings
 * @param {ProtocolStatus | undefined} protocol
 * @returns {Alert[]}
 */
function alertsOf(name, figures, findings, protocol) {
  const symptoms = [...new Map(symptomsOf(figures).map((each) => [each.title, each])).values()];
  const mark = protocolMark(protocol);
  const open = findings.find((each) => each.code === "instance-open");
  const named = [...symptoms, ...(mark ? [mark] : []), ...(open ? [{ title: OPEN, tone: open.tone }] : [])];
  const others = findings.filter(
    (it) => it !== open && ![PROTOCOL_FINDING, "service-no-healthy-instance"].includes(it.code),
  );
  if (!others.length || named.some((each) => each.tone === "bad")) return named;
  const isUpstream = others.every((each) => isAboutUpstream(each, name));
  return [...named, { title: count(others.length, "finding"), tone: others[0].tone, isUpstream }];
}

/**
 * A sort key: what fails by itself, what has a failing upstream, warnings, and the rest.
 * @param {Row} row
 */
export function rank({ counts, alerts }) {
  const errors = alerts.filter((each) => each.tone === "bad");
  if (counts.critical) return 0;
  if (errors.length) return errors.some((each) => each.isUpstream) ? 1 : 0;
  return counts.warning || alerts.some((each) => each.tone === "warn") ? 2 : 3;
}

/**
 * A service without instances is listed too while calls to it fail.
 * @param {ServiceSummary[]} summaries
 * @param {ServiceTraffic | null} found
 * @param {Diagnosis} diagnosis
 * @param {ConfigEntry[]} splitters
 * @returns {Row[]}
 */
export function rowsOf(summaries, found, diagnosis, splitters) {
  const [traffic, protocols] = [found?.Services ?? [], protocolsOf(found)];
  const figures = new Map(traffic.map((each) => [each.Service, each]));
  const steps = new Map(splitters.map((each) => [each.Name, rolloutOf(each)?.step]));
  const findings = findingsByService(diagnosis);
  const failing = traffic
    .filter((each) => [each.Inbound, ...(each.Forwarded ?? [])].some((part) => part?.Failures))
    .map((each) => each.Service);
  return withSidecars(including(summaries, failing)).map((row) => ({
    ...row,
    figures: figures.get(row.Name),
    alerts: alertsOf(row.Name, figures.get(row.Name), findings.get(row.Name) ?? [], protocols.get(row.Name)),
    rolloutStep: steps.get(row.Name),
  }));
}

/** @param {Pick<Row, "counts" | "InstanceCount">} row */
export const healthyText = ({ counts, InstanceCount }) =>
  `${number(counts.passing)} of ${count(InstanceCount, "instance")} healthy`;
