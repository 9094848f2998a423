/** The audit log, newest first. The servers search all of it, and return some hundred records at a time. */

import { address, badge, tags, time } from "../../components/badges.js";
import { commandBlock, field } from "../../components/form.js";
import { following, live } from "../../components/live.js";
import { heading, linkButton } from "../../components/page.js";
import { state } from "../../components/states.js";
import { choice, pagedTable, parameterField, toolbar } from "../../components/table.js";
import { h } from "../../core/dom.js";
import { number } from "../../core/format.js";
import { here, param, to } from "../../core/location.js";
import { lictor } from "../../core/shell.js";
import * as sources from "../../core/sources.js";
import { tokenLink } from "./tokens.js";

const WINDOW = 500;

/** @type {Record<string, Tone>} */
const OUTCOMES = { changed: "info", unchanged: "plain", refused: "warn", denied: "bad" };

/** @type {Column<AuditRecord>[]} */
const COLUMNS = [
  {
    name: "Operation",
    cell: (row) => h("strong", { class: row.Operation.length < 30 && "unbroken" }, row.Operation),
    sort: (row) => row.Operation,
  },
  { name: "Objects", cell: (row) => objects(row.Objects) },
  { name: "Outcome", cell: (row) => badge(row.Outcome, OUTCOMES[row.Outcome]), sort: (row) => row.Outcome },
  {
    name: "Token",
    cell: (row) => tokenLink(row.Accessor, row.TokenDescription),
    sort: (row) => row.TokenDescription || row.Accessor,
  },
  { name: "Client", cell: (row) => row.Address && address(row.Address), sort: (row) => row.Address },
  { name: "When", cell: (row) => time(row.Time), sort: (row) => row.Seq },
  { name: "Index", cell: (row) => row.Index, numeric: true },
];

/**
 * Those that the search has found come first, as only a few are shown at first.
 * @param {string[]} names
 */
function objects(names) {
  const isFound = (/** @type {string} */ name) => Number(name.toLowerCase().includes(param("filter").toLowerCase()));
  const all = names.toSorted((a, b) => isFound(b) - isFound(a));
  const more = all.slice(4);
  return [
    tags(all.slice(0, 4)),
    more.length > 0 && h("details", {}, h("summary", {}, `${number(more.length)} more`), tags(more, Infinity)),
  ];
}

/**
 * A field in the user's time zone, for a parameter in UTC.
 * @param {string} name
 */
function timeField(name) {
  const moment = new Date(param(name));
  const local = new Date(moment.getTime() - moment.getTimezoneOffset() * 60_000);
  const value = local.toJSON()?.slice(0, 16) ?? "";
  return parameterField(name, { type: "datetime-local", value }, (text) => new Date(text).toJSON() ?? "");
}

/** The search, as parameters of the API and as flags of the command. */
const search = () => ({
  object: param("filter") || undefined,
  accessor: param("accessor") || undefined,
  operation: param("operation") || undefined,
  outcome: param("status") || undefined,
  since: param("since") || undefined,
  until: param("until") || undefined,
  before: param("before") || undefined,
});

/**
 * @param {AuditRecord[]} records Oldest first.
 * @param {ReturnType<typeof search>} query
 */
function found(records, query) {
  if (!records.length && Object.values(query).some(Boolean))
    return state(
      "No records match",
      "The search covers every record that the servers keep.",
      linkButton("Clear search", to(["audit"])),
    );
  if (!records.length)
    return state("No records", "The audit log begins once every server has been upgraded and history is enabled.");
  const shown = records.slice(-WINDOW);
  const hasOlder = records.length > WINDOW;
  return [
    (hasOlder || query.before) &&
      h(
        "div",
        { class: "spread" },
        h(
          "span",
          { class: "hint" },
          `The matches among records ${number(shown[0].Seq)} to ${number(shown[shown.length - 1].Seq)}.`,
        ),
        h(
          "span",
          { class: "cluster" },
          query.before && linkButton("Newest", here({ before: null, page: null }), "small"),
          hasOlder && linkButton("Older", here({ before: shown[0].Seq, page: null }), "small"),
        ),
      ),
    pagedTable(["record", "records"], COLUMNS, shown.toReversed()),
    commandBlock(lictor("audit list", query)),
  ];
}

/** @type {View} */
export function audit(signal) {
  return [
    heading("Audit log", {
      summary: "Who changed what, and which writes were denied. It holds no values and no secrets.",
    }),
    toolbar(
      "Search by object, such as a key or a service",
      choice("status", "Outcome", [
        ["", "Any outcome"],
        ...Object.keys(OUTCOMES).map((name) => /** @type {[string, string]} */ ([name, name])),
      ]),
    ),
    h(
      "div",
      { class: "fields" },
      field("Token", parameterField("accessor", { placeholder: "Description or accessor" })),
      field("Operation", parameterField("operation", { placeholder: "Such as kv-delete" })),
      field("From", timeField("since")),
      field("Until", timeField("until")),
    ),
    following(signal, search, (until, query) =>
      live(until, [sources.audit({ ...query, limit: WINDOW + 1 })], (records) => found(records, query)),
    ),
  ];
}
