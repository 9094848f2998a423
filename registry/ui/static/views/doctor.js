/** The checks of `lictor doctor`, the failed ones first, with the cause and the fix of each finding. */

import { badge, mono, sentence } from "../components/badges.js";
import { commandBlock } from "../components/form.js";
import { live } from "../components/live.js";
import { figures, heading, section } from "../components/page.js";
import { h } from "../core/dom.js";
import { count, visible, withoutPrefixes } from "../core/format.js";
import { lictor } from "../core/shell.js";
import * as sources from "../core/sources.js";
import { serviceLink } from "./services.js";
import { endsOf, servicesIn } from "./status/findings.js";

/** @type {Record<string, Tone>} */
const TONES = { error: "bad", warning: "warn", ok: "good", skipped: "plain" };

/**
 * @param {DoctorCheck} check
 * @param {Finding} finding
 */
function subject(check, finding) {
  const services = servicesIn(check, finding);
  return endsOf(finding).map((name, index) => [
    index > 0 && " → ",
    services.includes(name) ? serviceLink(name) : visible(name),
  ]);
}

/** @param {DoctorCheck} check */
function item(check) {
  const { Code, Title, Fault, Status, Findings, Reason, Omitted = 0 } = check;
  return h(
    "li",
    {},
    h(
      "div",
      { class: "spread" },
      h("span", {}, badge(Status, TONES[Status]), " ", Fault ?? Title),
      h("span", { class: "muted" }, mono(Code)),
    ),
    Reason && h("p", { class: "hint" }, visible(withoutPrefixes(Reason))),
    Findings.map((finding) =>
      h(
        "div",
        { class: "finding" },
        h("p", {}, finding.Subject && h("strong", {}, subject(check, finding), ": "), sentence(finding.Cause)),
        finding.Fix && h("p", { class: "muted" }, "Fix: ", sentence(finding.Fix)),
      ),
    ),
    Omitted > 0 && h("p", { class: "muted" }, `And ${count(Omitted, "more finding")}.`),
  );
}

/** @type {View} */
export function doctor(signal) {
  return [
    heading("Doctor", {
      summary: "Checks of the servers, the catalog, the mesh and the other datacenters, repeated every 30 seconds.",
    }),
    live(signal, [sources.doctor], ({ Checks: checks }) => {
      const having = (/** @type {string} */ status) => checks.filter((check) => check.Status === status).length;
      const failed = ["error", "warning"].flatMap((status) => checks.filter((check) => check.Status === status));
      const others = checks.filter((check) => !failed.includes(check));
      return [
        figures(
          ["Errors", having("error"), having("error") ? "bad" : undefined],
          ["Warnings", having("warning"), having("warning") ? "warn" : undefined],
          ["Passed", having("ok"), "good"],
          ["Skipped", having("skipped")],
        ),
        failed.length > 0 && section("Needs attention", h("ul", { class: "card items" }, failed.map(item))),
        [...Map.groupBy(others, (check) => check.Group)].map(([group, members]) =>
          section(group.charAt(0).toUpperCase() + group.slice(1), h("ul", { class: "card items" }, members.map(item))),
        ),
        commandBlock(lictor("doctor", {})),
      ];
    }),
  ];
}
