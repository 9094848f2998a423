/** One intention, and the pages that create and edit one. */

import { metadata, mono, time } from "../../components/badges.js";
import { otherColumn, otherFacts } from "../../components/fields.js";
import { ifWritable, live, once } from "../../components/live.js";
import { button, facts, heading, link, linkButton, section } from "../../components/page.js";
import { empty, writeFailure } from "../../components/states.js";
import { table } from "../../components/table.js";
import { read } from "../../core/api.js";
import { h, replace } from "../../core/dom.js";
import { httpMatch, sameName } from "../../core/format.js";
import { hasParam, navigate, param, to } from "../../core/location.js";
import * as sources from "../../core/sources.js";
import { serviceLink } from "../services.js";
import { readEntry, review } from "./change.js";
import { editor } from "./editor.js";
import { actionBadge, addressOf, nameOf } from "./list.js";

/** @returns {import("../../components/page.js").Link[]} */
const parents = () => [["Intentions", to(["intentions"])]];

/** @type {View} */
export function createIntention(signal) {
  return [
    heading("New intention", { parents: parents(), summary: "Use * for all services." }),
    editor(signal, param("source"), param("destination")),
  ];
}

/**
 * Consul's links name an intention by its ID, or as `default:source:default:destination`.
 * @type {View}
 */
function redirect(signal, id) {
  const find = async () => {
    const names = id.split(":");
    const ends = [names[names.length / 2 - 1], names.at(-1)];
    const rule = (await read(sources.intentions, signal)).find(
      (each) => each.ID === id || (each.SourceName === ends[0] && each.DestinationName === ends[1]),
    );
    if (!rule) return empty("Intention not found", "It may have been deleted.");
    navigate(addressOf(rule.SourceName, rule.DestinationName), { replace: true });
    return null;
  };
  return [heading("Intention", { parents: parents() }), once(signal, sources.intentions.needs, find)];
}

const SHOWN = [
  "SourceName",
  "DestinationName",
  "Action",
  "Precedence",
  "UpdatedAt",
  "CreatedAt",
  "Description",
  "Meta",
  "Permissions",
];
const USUAL = { SourceNS: "default", DestinationNS: "default", SourceType: "consul", DefaultPort: 0 };

/**
 * An intention's permissions, and a last row for all other requests.
 * @param {Permission[]} permissions
 * @param {RequestDecision | undefined} others As the agent explains them.
 */
function permissionTable(permissions, others) {
  const last = permissions.at(-1);
  const isCovered = permissions.length > 1 && !last?.JWT && httpMatch(last?.HTTP) === httpMatch({ PathPrefix: "/" });
  /** @type {Permission} */
  const rest = isCovered && last ? last : { Action: others?.Allowed ? "allow" : "deny", HTTP: {} };
  const restDecision = () => {
    if (isCovered) return actionBadge(rest);
    if (!others) return "Not known: your token may not read the destination's intentions, or the agent did not answer.";
    return h("span", { class: "cluster" }, actionBadge(rest), h("span", { class: "muted" }, others.Reason));
  };
  return table(
    "permissions",
    [
      { name: "Request", cell: (each) => (each === rest ? "All other requests" : mono(httpMatch(each.HTTP))) },
      { name: "Decision", cell: (each) => (each === rest ? restDecision() : actionBadge(each)) },
      ...otherColumn(permissions, ["HTTP", "Action"]),
    ],
    isCovered ? permissions : [...permissions, rest],
  );
}

/**
 * @param {Intention} rule
 * @param {IntentionExplanation | null} explanation
 */
function details(rule, explanation) {
  const end = (/** @type {string} */ name) => (name === "*" ? nameOf(name) : serviceLink(name));
  return [
    facts(
      ["Source", end(rule.SourceName)],
      ["Destination", end(rule.DestinationName)],
      ["Action", actionBadge(rule)],
      ["Precedence", rule.Precedence],
      ["Updated", time(rule.UpdatedAt)],
      ["Description", rule.Description],
      ["Metadata", metadata(rule.Meta)],
      ...otherFacts(rule, SHOWN, USUAL),
    ),
    rule.Permissions &&
      section("HTTP permissions, in order", permissionTable(rule.Permissions, explanation?.OtherRequests)),
  ];
}

/** @type {View} */
export function intention(signal, id) {
  if (id !== "exact") return redirect(signal, id);
  const [source, destination] = [param("source"), param("destination")];
  const title = `${nameOf(source)} → ${nameOf(destination)}`;
  if (hasParam("edit")) {
    const build = async () => editor(signal, source, destination, await readEntry(destination));
    return [heading(title, { parents: parents() }), once(signal, sources.intentions.needs, build)];
  }
  /** @type {Source<IntentionExplanation | null>} */
  const explained = { ...sources.explanation({ source, destination }), fallback: null };
  const problem = h("div", { class: "stack" });
  const askToDelete = () =>
    readEntry(destination)
      .then((entry) => review(signal, entry, source))
      .catch((error) => replace(problem, writeFailure(error)));
  const actions = [
    linkButton("Explain", to(["intentions", "explain"], { source, destination })),
    ifWritable(
      signal,
      ["intention", destination],
      button("Delete", askToDelete, "danger"),
      linkButton("Edit", addressOf(source, destination, { edit: true }), "primary"),
    ),
  ];
  return [
    heading(title, { parents: parents(), actions }),
    problem,
    live(signal, [sources.intentions, explained], (all, explanation) => {
      const rule = all.find((each) => sameName(each.SourceName, source) && sameName(each.DestinationName, destination));
      return rule
        ? details(rule, explanation)
        : empty("Intention not found", link("Create it", to(["intentions", "create"], { source, destination })));
    }),
  ];
}
