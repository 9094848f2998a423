/** The part of a service's page that says whether it works: its figures, its release and its problems. */

import { badge, sentence } from "../../components/badges.js";
import { live } from "../../components/live.js";
import { facts, link } from "../../components/page.js";
import { notice } from "../../components/states.js";
import { h } from "../../core/dom.js";
import { count, duration, number, percent, rate } from "../../core/format.js";
import { to } from "../../core/location.js";
import * as sources from "../../core/sources.js";
import { findingsByService } from "./findings.js";
import { problemsOf, readEvidence } from "./problems.js";
import { rolloutOf, versionOf, weightsOf } from "./release.js";
import { successTone } from "./symptoms.js";

const MAX_EXPANDED = 3;
const MAX_PROBLEMS = 50;

/** @param {{SuccessRate: number | null}} figures */
export const success = (figures) => h("span", { class: `text-${successTone(figures)}` }, percent(figures.SuccessRate));

/** @param {Unavailable} reason */
export const noFigures = ({ unavailable, code }) =>
  code === "older-server"
    ? notice("info", "Each service's figures and charts appear once the servers run this agent's release.")
    : notice("warn", `The traffic figures are not available: ${unavailable}`);

/** @param {number} seconds */
export const newLeaderHint = (seconds) =>
  seconds < 60 && h("p", { class: "hint" }, `The leader is new, so figures cover only ${count(seconds, "second")}.`);

/**
 * A gateway or a job gets no calls through the mesh, so those that it makes stand for it.
 * @param {ServiceFigures | undefined} figures
 * @returns {Parameters<typeof facts>}
 */
function traffic(figures) {
  const { Inbound, Outbound, Open = 0 } = figures ?? {};
  const main = Inbound ?? Outbound;
  if (!main) return [];
  const isTCP = main.Protocol === "tcp";
  const incoming = isTCP ? "New connections" : "Rate";
  return [
    [Inbound ? incoming : "Outgoing rate", rate(main.Rate)],
    ["Success", success(main)],
    main.P95 !== null && [isTCP ? "P95 to connect" : "P95", duration(main.P95)],
    isTCP && Inbound && ["Open", number(Open)],
    Inbound && Outbound && ["Success of upstream calls", success(Outbound)],
  ];
}

/**
 * @param {ConfigEntry | null} resolver
 * @param {ConfigEntry | null} splitter
 * @param {boolean} isAbandoned
 * @returns {Parameters<typeof facts>}
 */
function release(resolver, splitter, isAbandoned) {
  const rollout = rolloutOf(splitter);
  if (rollout) {
    const { step, steps } = rollout;
    const versions = `${versionOf(resolver, rollout.old)} → ${versionOf(resolver, rollout.new)}`;
    const progress = isAbandoned
      ? badge(`abandoned at ${step}%`, "warn")
      : badge(`${step}%, step ${steps.indexOf(step) + 1} of ${steps.length}`, "info");
    return [["Rollout", h("span", { class: "cluster" }, versions, progress)]];
  }
  const weights = weightsOf(resolver, splitter);
  const shares = weights.map(([name, weight]) => [name, weights.length > 1 && badge(`${weight}%`)]);
  const previous = resolver?.Meta?.["lictor-previous"];
  return [
    weights.length > 0 && ["Traffic goes to", h("span", { class: "cluster" }, shares)],
    previous && ["Previous version", versionOf(resolver, previous)],
  ];
}

/** @param {import("./problems.js").Problem} problem */
const item = ({ tone, title, cause, fix, link: next }) =>
  notice(
    tone,
    h("p", {}, h("strong", {}, `${title}. `), sentence(cause), " ", next[1] !== location.pathname && link(...next)),
    fix && h("p", { class: "hint" }, "Fix: ", sentence(fix)),
  );

/**
 * @param {import("./problems.js").Problem[]} problems
 * @param {number} expanded How many are shown without a click.
 */
function problemList(problems, expanded) {
  const rest = problems.slice(expanded);
  return h(
    "div",
    { class: "stack tight problems" },
    problems.slice(0, expanded).map(item),
    rest.length > 0 &&
      h(
        "details",
        {},
        h("summary", { class: `text-${rest[0].tone}` }, count(rest.length, expanded ? "more problem" : "problem")),
        h("div", { class: "stack tight" }, rest.slice(0, MAX_PROBLEMS).map(item)),
      ),
  );
}

/** @param {DoctorCheck[]} checks */
export const omittedHint = (checks) =>
  checks.some((check) => check.Omitted) &&
  h("p", { class: "hint" }, "The ", link("doctor", to(["doctor"])), " has more findings than it lists.");

/**
 * @param {AbortSignal} signal
 * @param {string} name
 * @param {{collapsed: boolean}} options Whether the page needs the room of the problems.
 */
export function statusHeader(signal, name, { collapsed }) {
  const evidence = sources.orUnavailable(`status/${name}`, (signal) => readEvidence(name, signal));
  const element = live(
    signal,
    [evidence, sources.findings, sources.releaseEntry("resolver", name), sources.releaseEntry("splitter", name)],
    (found, diagnosis, resolver, splitter) => {
      const known = found && "window" in found ? found : null;
      const findings = findingsByService(diagnosis).get(name) ?? [];
      const isAbandoned = findings.some((each) => each.code === "rollout-abandoned");
      const rows = [...traffic(known?.figures), ...release(resolver, splitter, isAbandoned)];
      return [
        h("div", { class: "stack" }, rows.some(Boolean) && facts(...rows)),
        problemList(problemsOf(name, findings, known, resolver), collapsed ? 0 : MAX_EXPANDED),
        found && "code" in found && found.code !== "permission-denied" && noFigures(found),
        omittedHint(diagnosis.Checks),
      ];
    },
  );
  element.classList.add("service-status");
  return element;
}
