/** Health checks with their output, the worst first. */

import { h } from "../core/dom.js";
import { truncate } from "../core/format.js";
import { badge, countChecks, mono, severity, toneOf } from "./badges.js";
import { nested, remaining } from "./fields.js";
import { sortBy } from "./table.js";

/** The first four are those of the page's node and instance. */
const SHOWN = [
  "Node",
  "ServiceID",
  "ServiceName",
  "ServiceTags",
  "Status",
  "Name",
  "CheckID",
  "Type",
  "Notes",
  "Output",
];

/** @param {Check[]} checks */
const worstFirst = (checks) => sortBy(checks, (check) => severity(countChecks([check])));

/** @param {Check[]} checks */
export const worstFailing = (checks) => worstFirst(checks.filter((check) => check.Status !== "passing")).at(0);

/** @param {Check} check */
export const messageOf = ({ Output, Notes, Name }) => truncate(Output.trim() || Notes || Name, 120);

/**
 * The checks that decide whether an instance gets calls: its own, its node's and its sidecar's.
 * @param {Instance} instance
 * @param {Instance | undefined} sidecar
 */
export const checksOf = (instance, sidecar) => [
  ...instance.Checks,
  ...(sidecar?.Checks.filter((check) => check.ServiceID) ?? []),
];

/** @param {Check[]} checks */
export function checkList(checks) {
  if (!checks.length)
    return h("p", { class: "muted" }, "No health checks are registered, so it always counts as healthy.");
  const item = (/** @type {Check} */ check) =>
    h(
      "li",
      {},
      h(
        "div",
        { class: "cluster" },
        badge(check.Status, toneOf(check.Status)),
        h("strong", {}, check.Name),
        h(
          "span",
          { class: "muted" },
          mono(check.CheckID),
          check.Type && ` · ${check.Type}`,
          !check.ServiceID && " · node check",
        ),
      ),
      check.Notes && h("p", { class: "muted" }, check.Notes),
      nested(remaining(check, SHOWN)),
      check.Output && h("pre", { class: "output", tabindex: 0 }, check.Output),
    );
  return h("ul", { class: "card items" }, worstFirst(checks).map(item));
}
