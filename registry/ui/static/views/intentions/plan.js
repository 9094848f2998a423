/** The plan of a change of intentions: the observed and the declared calls that it would break. */

import { badge, mono, sentence, time } from "../../components/badges.js";
import { notice } from "../../components/states.js";
import { table } from "../../components/table.js";
import { request } from "../../core/api.js";
import { h } from "../../core/dom.js";
import { count, number } from "../../core/format.js";

const MAX_CHANGES = 100;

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
  const effect = BlocksStart ? `, so ${Source} could not start again` : "";
  return h("p", {}, `This denies the ${Gateway ? "route" : "declared upstream"} ${Source} → ${Destination}${effect}.`);
}

/** @param {Plan} plan */
function verdict(plan) {
  const [flows, lost] = [count(plan.Judged, "observed flow"), plan.Changes.filter(breaks)];
  const open = lost.reduce((sum, each) => sum + (each.Open ?? 0), 0);
  const cut = open ? `, with ${count(open, "open connection")}` : "";
  if (lost.length) return notice("bad", `This breaks, or may break, ${number(lost.length)} of ${flows}${cut}.`);
  if (broken(plan)) return null;
  if (plan.Judged) return notice(plan.Unseen?.length ? "info" : "good", `This breaks none of ${flows}.`);
  return notice("info", "The proxies have seen no traffic to this destination, so nothing known breaks.");
}

/** @param {Plan} plan */
export function report(plan) {
  const declared = plan.Declared?.filter(breaks) ?? [];
  const omitted = declared.splice(MAX_CHANGES).length;
  return [
    verdict(plan),
    declared.length > 0 && notice("bad", declared.map(declaredCall), omitted > 0 && `And ${number(omitted)} more.`),
    plan.Unseen?.map((each) => notice("warn", sentence(each))),
    plan.Changes.length > 0 &&
      table(
        "changed flows",
        [
          { name: "Flow", cell: (row) => `${row.Source} → ${row.Destination}` },
          { name: "Effect", cell: (row) => badge(row.Effect, breaks(row) ? "bad" : "warn") },
          { name: "Request", cell: (row) => mono(row.Path ? `${row.Method} ${row.Path}` : row.Protocol) },
          { name: "Count", cell: (row) => number(row.Count), numeric: true },
          { name: "Last seen", cell: (row) => (row.Open ? `${number(row.Open)} open now` : time(row.LastSeen * 1000)) },
        ],
        plan.Changes.slice(0, MAX_CHANGES),
      ),
    plan.Changes.length > MAX_CHANGES && `And ${count(plan.Changes.length - MAX_CHANGES, "more flow")}.`,
  ];
}
