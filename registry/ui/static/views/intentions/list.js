/** Lists of intentions: all of them, and those of one service. */

import { badge, time } from "../../components/badges.js";
import { live } from "../../components/live.js";
import { heading, linkButton } from "../../components/page.js";
import { empty } from "../../components/states.js";
import { choice, matching, results, toolbar } from "../../components/table.js";
import { h } from "../../core/dom.js";
import { count } from "../../core/format.js";
import { to } from "../../core/location.js";
import * as sources from "../../core/sources.js";

/**
 * The explanation for any caller, which has the default policy; null if it cannot be read.
 * @param {string} destination
 * @returns {Source<IntentionExplanation | null>}
 */
export const defaultsOf = (destination) => ({
  ...sources.explanation({ source: "*", destination }),
  poll: 30,
  fallback: null,
});

/** @param {string} name */
export const nameOf = (name) => (name === "*" ? "All services (*)" : name);

/**
 * @param {string} source
 * @param {string} destination
 * @param {Query} [query]
 */
export const addressOf = (source, destination, query) => to(["intentions", "exact"], { source, destination, ...query });

/** @param {Intention} rule */
export const intentionLink = ({ SourceName, DestinationName }) =>
  h("a", { href: addressOf(SourceName, DestinationName) }, `${nameOf(SourceName)} → ${nameOf(DestinationName)}`);

/** @param {{Action: string, Permissions?: Permission[], JWT?: object}} rule */
export function actionBadge({ Action, Permissions, JWT }) {
  return h(
    "span",
    { class: "cluster" },
    Permissions?.length
      ? badge(count(Permissions.length, "HTTP permission"), "info")
      : badge(Action, Action === "allow" ? "good" : "bad"),
    (JWT || Permissions?.some((each) => each.JWT)) && badge("needs a JWT", "info"),
  );
}

/** @type {Column<Intention>[]} */
export const COLUMNS = [
  { name: "Source → destination", cell: intentionLink, sort: (row) => `${row.SourceName} ${row.DestinationName}` },
  { name: "Action", cell: actionBadge, sort: (row) => row.Action },
  { name: "Description", cell: (row) => row.Description },
  { name: "Precedence", cell: (row) => row.Precedence, sort: (row) => row.Precedence, numeric: true },
  { name: "Updated", cell: (row) => time(row.UpdatedAt), sort: (row) => row.UpdatedAt },
];

/** @param {Child} [actions] */
export function ruleSearch(actions) {
  const kinds = choice("status", "Action", [
    ["", "Any action"],
    ["allow", "Allow"],
    ["deny", "Deny"],
    ["http", "HTTP permissions"],
  ]);
  return toolbar("Search by service or description", kinds, actions);
}

/**
 * The `rules` that match the search.
 * @param {Intention[]} rules
 */
export function ruleTable(rules, columns = COLUMNS) {
  const rows = matching(
    rules,
    (row) => [row.SourceName, row.DestinationName, row.Description],
    (row) => row.Action || "http",
  );
  return results(["intention", "intentions"], columns, rows);
}

/** @param {Query} query */
export const actions = (query) => [
  linkButton("Explain", to(["intentions", "explain"], query)),
  linkButton("Create", to(["intentions", "create"], query), "primary"),
];

/** @type {View} */
export function intentionList(signal) {
  return [
    heading("Intentions", {
      summary: "The matching intention with the highest precedence decides.",
      actions: actions({}),
    }),
    ruleSearch(),
    live(signal, [sources.intentions, defaultsOf("*")], (rules, defaults) => [
      rules.length
        ? ruleTable(rules)
        : empty("No intentions", "They decide which service may call which.", "lictor intention create -allow web api"),
      defaults && h("p", {}, `Traffic that no intention matches is ${defaults.DefaultAllow ? "allowed" : "denied"}.`),
    ]),
  ];
}
