/** A service's traffic of the last 15 minutes by version, and the changes of its configuration. */

import { chart, legend, lineStyle } from "../../components/chart.js";
import { link, section } from "../../components/page.js";
import { notice } from "../../components/states.js";
import { h } from "../../core/dom.js";
import { clock, duration, percent, rate } from "../../core/format.js";
import { to } from "../../core/location.js";
import { forwardedName, subsetName, versionOf } from "./release.js";

/** @typedef {import("../../components/chart.js").Mark & {text: Child}} Change */

const ALL_STEPS = 90;

/**
 * @param {string} title
 * @param {import("../../components/chart.js").TimeAxis} axis
 * @param {(TrafficSeries & {name: string, style: string})[]} series
 */
function charts(title, axis, series) {
  const lines = (/** @type {"Rate" | "SuccessRate" | "P95"} */ figure) =>
    series.map((each) => ({ ...each, values: each[figure] }));
  const worst = Math.min(...series.flatMap((each) => each.SuccessRate.map((value) => value ?? 1)));
  const failed = series.map((each) => ({ ...each, values: each.SuccessRate.map((it) => (it === null ? it : 1 - it)) }));
  const isTCP = series[0].Protocol === "tcp";
  return h(
    "section",
    { class: "section" },
    h("div", { class: "spread" }, h("h2", {}, title), series.length > 1 && legend(series)),
    h(
      "div",
      { class: "charts" },
      chart(isTCP ? "New connections" : "Rate", axis, lines("Rate"), rate),
      isTCP
        ? chart("Failed connections", axis, failed, percent, [0, worst < 0.9 ? 1 : 0.1])
        : chart("Success", axis, lines("SuccessRate"), percent, [worst < 0.9 ? 0 : 0.9, 1]),
      series.some((each) => each.P95.some(Boolean)) &&
        chart(isTCP ? "P95 to connect" : "P95", axis, lines("P95"), duration),
    ),
  );
}

/**
 * @param {Rollout} rollout
 * @returns {Change}
 */
function rolloutChange({ Start: start, End, Old, New, Outcome }) {
  const versions = `${Old ? `from ${Old} ` : ""}to ${New}`;
  const [label, text] = {
    unfinished: [`→ ${New}`, `Rollout ${versions}, not finished`],
    released: [`→ ${New}`, `Rollout ${versions}`],
    "rolled-back": [`${New} rolled back`, `Rollout ${versions}, rolled back`],
    undo: [`undo → ${New}`, `Undo ${versions}`],
  }[Outcome];
  const tone = ["undo", "rolled-back"].includes(Outcome) ? "warn" : "info";
  return {
    start,
    end: End ?? Infinity,
    label,
    tone,
    text: [text, End && End > start && ` (${duration(End - start)})`],
  };
}

/**
 * @param {ConfigChange} change
 * @param {ConfigEntry | null} resolver
 * @returns {Change}
 */
function entryChange({ Time, Kind, Name, Action, Weights }, resolver) {
  const shares = Object.entries(Weights ?? {}).map(([name, weight]) => `${weight}% to ${versionOf(resolver, name)}`);
  const entry = link(`${Kind}/${Name}`, to(["config", Kind, Name, "history"]));
  const text = [entry, ` ${Action}d`, Weights && `: ${shares.join(", ")}`];
  return { start: Time, end: Time, label: Kind.replace("service-", ""), tone: "plain", text };
}

/**
 * Oldest first. A rollout stands for all its writes.
 * @param {TrafficHistory} history
 * @param {ConfigEntry | null} resolver
 */
function changesOf({ Changes = [], Rollouts = [] }, resolver) {
  const others = Changes.filter((each) => !each.ByRollout).map((each) => entryChange(each, resolver));
  return [...Rollouts.map(rolloutChange), ...others].sort((a, b) => a.start - b.start);
}

/** @param {Change[]} changes */
function changeList(changes) {
  const items = changes.map(({ start, text }) =>
    h("li", {}, h("span", { class: "muted" }, start > 0 ? clock(start) : "earlier"), h("p", {}, text)),
  );
  return section("Changes", h("ul", { class: "card changes", tabindex: 0 }, items.toReversed()));
}

/**
 * @param {TrafficHistory} history
 * @param {ConfigEntry | null} resolver
 * @returns {[main: Child, rest: Child]}
 */
export function trafficCharts(history, resolver) {
  const { Inbound, Outbound, Subsets = [], Forwarded = [], Steps, Step, End, Truncated } = history;
  const axis = { end: End, step: Step, marks: changesOf(history, resolver) };
  const names = new Map(Object.entries(history.Versions ?? {}));
  const versions = (Subsets.some((each) => each.Subset || each.Datacenter) ? Subsets : []).map((each, index) => ({
    ...each,
    name: subsetName(null, { ...each, Subset: names.get(each.Subset ?? "") ?? versionOf(resolver, each.Subset ?? "") }),
    style: lineStyle(index),
  }));
  const others = Forwarded.map((each, index) => ({
    ...each,
    name: `Sent on to ${forwardedName(each)}`,
    style: lineStyle(Math.max(versions.length, 1) + index),
  }));
  /** @type {(series: TrafficSeries | undefined, style: string, name?: string) => typeof versions} */
  const total = (series, style, name = "All calls") => (series ? [{ ...series, name, style }] : []);
  const received = total(
    Inbound,
    versions.length ? "series-total" : lineStyle(0),
    others.length ? "Received" : undefined,
  );
  const incoming = [...received, ...versions, ...others];
  const start = Steps ? `began to count at ${clock(End - Steps * Step)}` : "has only just begun to count";
  const [first, second] = [
    Steps > 0 && incoming.length > 0 && charts("Incoming calls, last 15 minutes", axis, incoming),
    Steps > 0 && Outbound && charts("Outgoing calls, last 15 minutes", axis, total(Outbound, lineStyle(0))),
  ].filter(Boolean);
  const main = [
    Truncated && notice("warn", "Some lines may be missing, because there are more than the leader keeps."),
    first,
    Steps < ALL_STEPS && (incoming.length > 0 || Outbound) && h("p", { class: "hint" }, `The current leader ${start}.`),
  ];
  return [main, [axis.marks.length > 0 && changeList(axis.marks), second]];
}
