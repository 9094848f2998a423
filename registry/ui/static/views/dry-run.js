/** Writes of config entries and intentions: their dry run, and what it found. */

import { badge, mono, time } from "../components/badges.js";
import { has } from "../components/remarks.js";
import { notice } from "../components/states.js";
import { table } from "../components/table.js";
import { APIError, request } from "../core/api.js";
import { h } from "../core/dom.js";
import { count, number, visible } from "../core/format.js";

const MAX_CHANGES = 100;
const MAX_EXPANDED = 3;

/**
 * The dry run of replacing the entry `kind`/`name` with `entry`, or of deleting it.
 * @param {string} kind
 * @param {string} name
 * @param {ConfigEntry | null} entry
 * @returns {Promise<DryRun>}
 */
export async function dryRun(kind, name, entry) {
  const body = entry ? { Entries: [entry] } : { Delete: [`${kind}/${name}`] };
  try {
    return await request("POST", "lictor/apply/dry-run", { body });
  } catch (error) {
    // As in the commands, a failed check must not hold up a deny. The write reports its own error.
    if (!(error instanceof APIError) || error.isUnanswered || error.isDenial) throw error;
    return { Remarks: [{ Level: "warning", Text: `the change was not checked: ${error.message}` }], Traffic: null };
  }
}

/**
 * The flag with which a command makes a write despite the objections to it.
 * @param {DryRun} found
 */
export const consentFlag = ({ Remarks }) => ({ "allow-dead-ends": has(Remarks, "objection") });

/** @param {{Effect: string}} change */
const breaks = ({ Effect }) => Effect.includes("break");

/** @type {(flows: Plan["Changes"], field: "Open" | "Count") => number} */
const sum = (flows, field) => flows.reduce((all, each) => all + (each[field] ?? 0), 0);

/** @param {Plan["Changes"]} flows */
function requests(flows) {
  const lines = flows
    .slice(0, MAX_CHANGES)
    .map((it) => h("p", {}, mono(visible(it.Path ? `${it.Method} ${it.Path}` : it.Protocol))));
  return flows.length > MAX_EXPANDED ? h("details", {}, h("summary", {}, count(flows.length, "flow")), lines) : lines;
}

/** @param {Plan["Changes"]} flows */
const lastSeen = (flows) =>
  sum(flows, "Open")
    ? `${number(sum(flows, "Open"))} open now`
    : time(Math.max(...flows.map((it) => it.LastSeen)) * 1000);

/** @type {Column<Plan["Changes"]>[]} A row has the flows of one pair with one effect. */
const COLUMNS = [
  { name: "Call", cell: ([first]) => `${first.Source} → ${first.Destination}` },
  { name: "Effect", cell: ([first]) => badge(first.Effect, breaks(first) ? "bad" : "warn") },
  { name: "Requests", cell: requests },
  { name: "Count", cell: (flows) => number(sum(flows, "Count")), numeric: true },
  { name: "Last seen", cell: lastSeen },
];

/**
 * The observed calls whose verdict a change of intentions alters.
 * @param {DryRun} found
 */
export function changedCalls({ Traffic: plan, Remarks }) {
  if (!plan) return null;
  const pairs = [...Map.groupBy(plan.Changes, (it) => JSON.stringify([it.Source, it.Destination, it.Effect])).values()];
  const summary = plan.Judged
    ? `This changes the verdict of ${number(plan.Changes.length)} of ${count(plan.Judged, "observed flow")}.`
    : "The proxies have seen no recent traffic to this destination.";
  return [
    notice(plan.Judged && !Remarks.length ? "good" : "info", summary),
    pairs.length > 0 && table("changed flows", COLUMNS, pairs.slice(0, MAX_CHANGES)),
    pairs.length > MAX_CHANGES && `And ${count(pairs.length - MAX_CHANGES, "more pair")}.`,
  ];
}
