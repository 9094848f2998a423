/** The part of a service's page that says whether it works: its figures, its release and its problems. */

import { badge, sentence } from "../../components/badges.js";
import { live } from "../../components/live.js";
import { facts, link } from "../../components/page.js";
import { notice } from "../../components/states.js";
import { h } from "../../core/dom.js";
import { byteRate, count, duration, NONE, number, percent, rate, sameName } from "../../core/format.js";
import { to } from "../../core/location.js";
import * as sources from "../../core/sources.js";
import { isTCP, total } from "../topology/traffic.js";
import { findingsByService } from "./findings.js";
import { checkProblem, unhealthyInstances, unhealthySidecars } from "./instances.js";
import { leftBehind, problemsOf, readEvidence, worstFirst } from "./problems.js";
import { forwardedName, rolloutOf, targetName, versionOf, weightsOf } from "./release.js";
import { successTone } from "./symptoms.js";

const MAX_EXPANDED = 3;
const MAX_PROBLEMS = 50;
const MAX_TARGETS = 5;

/**
 * That a connection was made says nothing about the requests in it, so TCP has only failures.
 * @param {{Protocol?: string, SuccessRate: number | null}} figures
 */
export function success(figures) {
  const failed = 1 - (figures.SuccessRate ?? 1);
  if (isTCP(figures) && !failed) return h("span", { title: "Only connections are seen, not requests" }, NONE);
  const text = isTCP(figures) ? `${percent(Math.max(failed, 0.001))} failed` : percent(figures.SuccessRate);
  return h("span", { class: `text-${successTone(figures)}` }, text);
}

/** @param {{Protocol?: string, Rate: number}} figures */
export const load = (figures) => `${rate(figures.Rate)}${isTCP(figures) ? " new" : ""}`;

/** @param {Unavailable} reason */
export const noFigures = ({ unavailable }) => notice("warn", `The traffic figures are not available: ${unavailable}`);

/** @param {number} seconds */
export const newLeaderHint = (seconds) =>
  seconds < 60 && h("p", { class: "hint" }, `The leader is new, so figures cover only ${count(seconds, "second")}.`);

/**
 * A gateway or a job gets no calls through the mesh, so those that it makes stand for it.
 * @param {string} name
 * @param {import("./problems.js").Evidence} evidence
 * @returns {Parameters<typeof facts>}
 */
function traffic(name, { figures, protocol, edges }) {
  const { Inbound, Outbound } = figures ?? {};
  const main = Inbound ?? Outbound;
  if (!main) return [];
  const own = total(edges.filter((each) => (Inbound ? each.Destination : each.Source) === name));
  /** @type {Parameters<typeof facts>} */
  const rows = isTCP(main)
    ? [
        ["Open connections", number(Inbound ? (figures?.Open ?? 0) : own.Open)],
        [Inbound ? "New connections" : "New outgoing connections", rate(main.Rate)],
        own.ByteRate > 0 && ["Bytes", byteRate(own.ByteRate)],
        (main.SuccessRate ?? 1) < 1 && ["Connections", success(main)],
      ]
    : [
        [Inbound ? "Rate" : "Outgoing rate", rate(main.Rate)],
        ["Success", success(main)],
        ["P95", duration(main.P95)],
      ];
  return [
    ...rows,
    Inbound && Outbound && !isTCP(Outbound) && ["Success of upstream calls", success(Outbound)],
    protocol && ["Protocol", protocol.Declared ?? "tcp"],
  ];
}

/**
 * The calls by the service's name that other services got.
 * @param {ServiceFigures | undefined} figures
 * @returns {Parameters<typeof facts>}
 */
const forwarded = (figures) =>
  (figures?.Forwarded ?? []).slice(0, MAX_TARGETS).map((each) => [`Sent on to ${forwardedName(each)}`, load(each)]);

/**
 * @param {string} name
 * @param {Chain | undefined} chain
 * @param {ConfigEntry | null} resolver
 * @param {ConfigEntry | null} splitter
 * @param {boolean} isAbandoned
 * @returns {Parameters<typeof facts>}
 */
function release(name, chain, resolver, splitter, isAbandoned) {
  const rollout = rolloutOf(splitter);
  if (rollout) {
    const { step, steps } = rollout;
    const versions = `${versionOf(resolver, rollout.old)} → ${versionOf(resolver, rollout.new)}`;
    const progress = isAbandoned
      ? badge(`abandoned at ${step}%`, "warn")
      : badge(`${step}%, step ${steps.indexOf(step) + 1} of ${steps.length}`, "info");
    return [["Rollout", h("span", { class: "cluster" }, versions, progress)]];
  }
  const weights = [...(chain ? weightsOf(chain) : [])];
  const isChosen = weights.some(([target]) => target.ServiceSubset || !sameName(target.Service, name));
  const shares = weights
    .slice(0, MAX_TARGETS)
    .map(([target, weight]) =>
      h(
        "span",
        {},
        targetName(name, resolver, target),
        " ",
        weight !== 100 && badge(weight ? `${number(weight)}%` : "by route"),
      ),
    );
  const previous = resolver?.Meta?.["lictor-previous"];
  return [
    isChosen && ["Traffic goes to", h("span", { class: "cluster wide" }, shares, weights.length > MAX_TARGETS && "…")],
    previous && ["Previous version", versionOf(resolver, previous)],
  ];
}

/** @param {import("./problems.js").Problem} problem */
const item = ({ tone, title, cause, fix, link: next }) =>
  notice(
    tone,
    h(
      "p",
      {},
      h("strong", {}, `${title}. `),
      sentence(cause),
      " ",
      next && ![location.pathname, `${location.pathname}/traffic`].includes(next[1]) && link(...next),
    ),
    fix && h("p", { class: "hint" }, "Fix: ", sentence(fix)),
  );

/**
 * @param {import("./problems.js").Problem[]} problems
 * @param {number} expanded How many are shown without a click.
 */
export function problemList(problems, expanded) {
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
  /** @type {Source<{Chain: Chain} | null>} */
  const chain = { ...sources.chain(name), poll: 5, background: true, fallback: null };
  const element = live(
    signal,
    [
      evidence,
      sources.findings,
      chain,
      sources.releaseEntry("resolver", name),
      sources.releaseEntry("splitter", name),
      unhealthyInstances(name),
      unhealthySidecars(name),
    ],
    (found, diagnosis, routes, resolver, splitter, instances, proxies) => {
      const known = found && "window" in found ? found : null;
      const findings = findingsByService(diagnosis).get(name) ?? [];
      const left = known && routes && resolver ? leftBehind(known.subsets, routes.Chain, resolver) : [];
      const isAbandoned = findings.some((each) => each.code === "rollout-abandoned");
      const rows = [
        ...(known ? traffic(name, known) : []),
        ...forwarded(known?.figures),
        ...release(name, routes?.Chain, resolver, splitter, isAbandoned),
      ];
      return [
        h("div", { class: "stack" }, rows.some(Boolean) && facts(...rows)),
        problemList(
          worstFirst([...checkProblem(instances, proxies), ...problemsOf(name, findings, known, resolver), ...left]),
          collapsed && !known?.protocol?.Problem ? 0 : MAX_EXPANDED,
        ),
        found && "code" in found && found.code !== "permission-denied" && noFigures(found),
        omittedHint(diagnosis.Checks),
      ];
    },
  );
  element.classList.add("service-status");
  return element;
}
