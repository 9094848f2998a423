/** What a service's box in the topology says: its kind, its versions, and the marks that it has in the list. */

import { toneOf, worst } from "../../components/badges.js";
import { live } from "../../components/live.js";
import * as sources from "../../core/sources.js";
import { subsetName, versionOf } from "../status/release.js";
import { healthyText, rowsOf } from "../status/rows.js";
import { isTCP } from "./traffic.js";

/** @typedef {import("../status/rows.js").Row} Row */
/** @typedef {import("../../components/diagram.js").Note} Note */
/** @typedef {{kind: string, tone: Tone, notes: Note[]}} Look */

const MAX_VERSIONS = 3;

/**
 * The versions that had calls, with their shares; or else the current one.
 * @param {Row} row
 * @param {ConfigEntry | null} resolver
 */
function versions({ figures }, resolver) {
  const used = (figures?.Subsets ?? []).filter((each) => each.Requests);
  if (!used.some((each) => each.Subset)) return [versionOf(resolver, resolver?.DefaultSubset ?? "")];
  const all = used.reduce((sum, each) => sum + each.Requests, 0);
  const share = (/** @type {number} */ part) => (used.length > 1 ? ` (${Math.round((100 * part) / all)}%)` : "");
  const texts = used.map((each) => subsetName(resolver, each) + share(each.Requests));
  return texts.length > MAX_VERSIONS ? [`${texts.length} versions`] : texts;
}

/**
 * @param {Row} row
 * @param {ConfigEntry | null} resolver
 * @returns {Look}
 */
function lookOf(row, resolver) {
  const { counts, alerts, jobs, jobNoun, figures, rolloutStep, InstanceCount, Kind = "" } = row;
  /** @type {Note[]} */
  const notes = [
    ...versions(row, resolver).map((text) => ({ text })),
    { text: rolloutStep ? `Rollout at ${rolloutStep}%` : "", tone: "info" },
    ...alerts.map(({ title, tone }) => ({ text: title, tone })),
  ];
  if (!InstanceCount && !jobs && !figures?.Inbound?.SuccessRate) notes.push({ text: "No instances", tone: "bad" });
  if (counts.passing < InstanceCount) notes.push({ text: healthyText(row), tone: toneOf(worst(counts)) });
  const fault = notes.find((each) => each.tone === "bad") ?? notes.find((each) => each.tone === "warn");
  const main = figures?.Inbound ?? figures?.Outbound;
  const isSeenToWork = main?.Requests && !isTCP(main);
  return {
    kind: jobs && !InstanceCount && !figures?.Inbound ? jobNoun : Kind.replace("-", " "),
    tone: fault?.tone ?? (isSeenToWork ? "good" : "plain"),
    notes: notes.filter((each) => each.text),
  };
}

/**
 * As `live`, with the look of each service. One that the token may not read has no marks.
 * @param {AbortSignal} signal
 * @param {Source<Traffic>} source
 * @param {(traffic: Traffic, look: (name: string) => Look) => Child} render
 */
export function liveMesh(signal, source, render) {
  return live(
    signal,
    [
      source,
      { ...sources.services, fallback: [] },
      sources.figures,
      sources.findings,
      sources.splitters,
      sources.resolvers,
    ],
    (traffic, summaries, found, diagnosis, splitters, resolvers) => {
      const byName = new Map(resolvers.map((each) => [each.Name, each]));
      const rows = rowsOf(summaries, found && "Services" in found ? found : null, diagnosis, splitters);
      const looks = new Map(rows.map((row) => [row.Name, lookOf(row, byName.get(row.Name) ?? null)]));
      return render(traffic, (name) => looks.get(name) ?? { kind: "", tone: "plain", notes: [] });
    },
  );
}
