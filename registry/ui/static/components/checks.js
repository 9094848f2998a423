/** Health checks with their output, the worst first. */

import { h } from "../core/dom.js";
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
  return h("ul", { class: "card items" }, sortBy(checks, (check) => severity(countChecks([check]))).map(item));
}
