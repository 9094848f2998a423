/** The audit log, newest first, some hundred records at a time. */

import { badge, mono, tags, time } from "../../components/badges.js";
import { commandBlock } from "../../components/form.js";
import { live } from "../../components/live.js";
import { heading, linkButton } from "../../components/page.js";
import { state } from "../../components/states.js";
import { choice, matching, results, toolbar } from "../../components/table.js";
import { h } from "../../core/dom.js";
import { number } from "../../core/format.js";
import { here, param } from "../../core/location.js";
import { lictor } from "../../core/shell.js";
import * as sources from "../../core/sources.js";
import { tokenLink } from "./revisions.js";

const WINDOW = 500;

/** @type {Record<string, Tone>} */
const OUTCOMES = { changed: "info", unchanged: "plain", refused: "warn", denied: "bad" };

/** @type {Column<AuditRecord>[]} */
const COLUMNS = [
  { name: "Operation", cell: (row) => h("strong", {}, row.Operation), sort: (row) => row.Operation },
  { name: "Objects", cell: (row) => tags(row.Objects, 4) },
  { name: "Outcome", cell: (row) => badge(row.Outcome, OUTCOMES[row.Outcome]), sort: (row) => row.Outcome },
  { name: "Token", cell: (row) => tokenLink(row.Accessor), sort: (row) => row.Accessor },
  { name: "Client", cell: (row) => row.Address && mono(row.Address), sort: (row) => row.Address },
  { name: "When", cell: (row) => time(row.Time), sort: (row) => row.Seq },
  { name: "Index", cell: (row) => row.Index, numeric: true },
];

/** @type {View} */
export function audit(signal) {
  const after = param("after");
  return [
    heading("Audit log", {
      summary: "Who changed what, and which writes were denied. It holds no values and no secrets.",
    }),
    toolbar(
      "Search by operation, object, token or client",
      choice("status", "Outcome", [
        ["", "Any outcome"],
        ...Object.keys(OUTCOMES).map((name) => /** @type {[string, string]} */ ([name, name])),
      ]),
    ),
    live(signal, [sources.audit(after, WINDOW)], (records) => {
      if (!records.length)
        return state("No records", "The audit log begins once every server has been upgraded and history is enabled.");
      const [first, last] = [records[0].Seq, records[records.length - 1].Seq];
      const hasOlder = first > 1 && (after ? first <= Number(after) + 1 : records.length === WINDOW);
      const rows = matching(
        records.toReversed(),
        (row) => [row.Operation, row.Accessor, row.Address, ...row.Objects],
        (row) => row.Outcome,
      );
      return [
        h(
          "div",
          { class: "spread" },
          h("span", { class: "hint" }, `Records ${number(first)} to ${number(last)}. The search covers these.`),
          h(
            "span",
            { class: "cluster" },
            after && linkButton("Newest", here({ after: null, page: null }), "small"),
            hasOlder && linkButton("Older", here({ after: Math.max(first - WINDOW - 1, 0), page: null }), "small"),
          ),
        ),
        results(["record", "records"], COLUMNS, rows),
        commandBlock(lictor("audit list", {})),
      ];
    }),
  ];
}
