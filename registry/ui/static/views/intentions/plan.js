/** The plan of a change of intentions: the observed and the declared calls that it would break. */

import { badge, mono, sentence, time } from "../../components/badges.js";
import { notice } from "../../components/states.js";
import { table } from "../../components/table.js";
import { request } from "../../core/api.js";
import { h } from "../../core/dom.js";
import { count, number, visible } from "../../core/format.js";

const MAX_CHANGES = 100;
const MAX_EXPANDED = 3;

/**
 * What replacing the destination's entry would change. A draft without sources deletes it.
 * @param {ConfigEntry} draft
 * @returns {Promise<Plan>}
 */
export function planOf(draft) {
  const options = draft.Sources?.length ? { body: [draft] } : { body: [], query: { delete: draft.Name } };
  return request("POST", "lictor/intentions/plan", options);
}

/** @param {{Effect: string}} change */
const breaks = ({ Effect }) => Effect.includes("break");

/** @param {Plan} plan */
export const broken = ({ Changes, Declared = [] }) => [...Changes, ...Declared].filter(breaks).length;

/** @param {NonNullable<Plan["Declared"]>[number]} call */
function declaredCall({ Source, Destination, Gateway, BlocksStart }) {
  const effect = BlocksStart ? `, so ${Source} may fail to start again` : "";
  return h("p", {}, `This denies the ${Gateway ? "route" : "declared upstream"} ${Source} → ${Destination}${effect}.`);
}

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

/** @param {Plan} plan */
function verdict(plan) {
  const [flows, lost] = [count(plan.Judged, "observed flow"), plan.Changes.filter(breaks)];
  const open = sum(lost, "Open");
  const cut = open ? `, with ${count(open, "open connection")}` : "";
  if (lost.length) return notice("bad", `This breaks, or may break, ${number(lost.length)} of ${flows}${cut}.`);
  if (broken(plan)) return null;
  const hasDoubts = plan.Unseen?.length || plan.UnknownAdded?.length;
  if (plan.Judged) return notice(hasDoubts ? "info" : "good", `This breaks none of ${flows}.`);
  return notice("info", "The proxies have seen no traffic to this destination, so nothing known breaks.");
}

/** @param {Plan} plan */
export function report(plan) {
  const declared = plan.Declared?.filter(breaks) ?? [];
  const pairs = [...Map.groupBy(plan.Changes, (it) => JSON.stringify([it.Source, it.Destination, it.Effect])).values()];
  const omitted = declared.splice(MAX_CHANGES).length;
  return [
    plan.UnknownAdded?.map((name) => notice("warn", `No known service is named "${name}". Check the spelling.`)),
    verdict(plan),
    declared.length > 0 && notice("bad", declared.map(declaredCall), omitted > 0 && `And ${number(omitted)} more.`),
    plan.Unseen?.map((each) => notice("warn", sentence(each))),
    pairs.length > 0 && table("changed flows", COLUMNS, pairs.slice(0, MAX_CHANGES)),
    pairs.length > MAX_CHANGES && `And ${count(pairs.length - MAX_CHANGES, "more pair")}.`,
  ];
}
