/** A service's tab Intentions: every rule for calls to it and from it, and what decides the other calls. */

import { badge } from "../../components/badges.js";
import { live } from "../../components/live.js";
import { facts } from "../../components/page.js";
import { empty } from "../../components/states.js";
import { h } from "../../core/dom.js";
import { sameName } from "../../core/format.js";
import { settings } from "../../core/session.js";
import * as sources from "../../core/sources.js";
import { actionBadge, actions, COLUMNS, defaultsOf, intentionLink, ruleSearch, ruleTable } from "./list.js";

const HIDDEN = "An intention is shown only if your token may read those of its source or of its destination.";

/** @param {string | undefined} namespace Only these have services. */
const isDefault = (namespace) => !namespace || ["default", "*"].includes(namespace);

/**
 * The catch-all `rule`, or else the default policy.
 * @param {Intention | undefined} rule
 * @param {IntentionExplanation | null} defaults
 */
function otherCalls(rule, defaults) {
  if (!defaults) return "Not known: your token may not read this service's intentions, or the agent did not answer.";
  if (rule) return h("span", { class: "cluster" }, actionBadge(rule), "by", intentionLink(rule));
  const action = defaults.DefaultAllow ? badge("allow", "good") : badge("deny", "bad");
  return h("span", { class: "cluster" }, action, "by the default policy");
}

/** @type {View} */
export function intentionsOf(signal, name) {
  /** @param {Intention} rule */
  const isInbound = (rule) => rule.DestinationName === "*" || sameName(rule.DestinationName, name);
  /** @param {Intention} rule A source's letter case matters. */
  const isOutbound = (rule) => ["*", name].includes(rule.SourceName);
  /** @param {Intention} rule */
  function direction({ SourceName, DestinationName }) {
    if (sameName(DestinationName, name)) return "Inbound";
    if (SourceName === name || DestinationName !== "*") return "Outbound";
    return SourceName === "*" ? "Both" : "Inbound";
  }
  const columns = COLUMNS.toSpliced(1, 0, { name: "Direction", cell: direction, sort: direction });
  return [
    ruleSearch(actions({ destination: name })),
    live(signal, [sources.intentions, defaultsOf(name)], (all, defaults) => {
      const rules = all
        .filter((rule) => isDefault(rule.SourceNS) && isDefault(rule.DestinationNS))
        .filter((rule) => isInbound(rule) || isOutbound(rule))
        .toSorted((a, b) => b.Precedence - a.Precedence);
      const anyCaller = rules.find((rule) => rule.SourceName === "*" && isInbound(rule));
      const anyCallee = rules.find((rule) => rule.DestinationName === "*" && isOutbound(rule));
      return [
        rules.length ? ruleTable(rules, columns) : empty("No intentions", `None applies to calls to or from ${name}.`),
        facts(
          ["Other inbound calls", otherCalls(anyCaller, defaults)],
          ["Other outbound calls", otherCalls(anyCallee, defaults)],
        ),
        h(
          "p",
          { class: "hint" },
          "Of the intentions that match a call, the one with the highest precedence decides. ",
          settings.aclEnabled && HIDDEN,
        ),
      ];
    }),
  ];
}
