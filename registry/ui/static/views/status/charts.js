/** A service's traffic of the last 15 minutes by version, and the changes of its configuration. */

import { chart, legend, lineStyle } from "../../components/chart.js";
import { link, section } from "../../components/page.js";
import { notice } from "../../components/states.js";
import { h } from "../../core/dom.js";
import { clock, duration, percent, rate } from "../../core/format.js";
import { to } from "../../core/location.js";
import { subsetName, versionOf } from "./release.js";

const ALL_STEPS = 90;

/**
 * @param {string} title
 * @param {TrafficHistory} history
 * @param {(TrafficSeries & {name: string, style: string})[]} series
 */
function charts(title, { End, Step, Changes = [] }, series) {
  const axis = { end: End, step: Step, marks: Changes.map((each) => each.Time) };
  const lines = (/** @type {"Rate" | "SuccessRate" | "P95"} */ figure) =>
    series.map((each) => ({ ...each, values: each[figure] }));
  const worst = Math.min(...series.flatMap((each) => each.SuccessRate.map((value) => value ?? 1)));
  const isTCP = series[0].Protocol === "tcp";
  return h(
    "section",
    { class: "section" },
    h("div", { class: "spread" }, h("h2", {}, title), series.length > 1 && legend(series)),
    h(
      "div",
      { class: "charts" },
      chart(isTCP ? "New connections" : "Rate", axis, lines("Rate"), rate),
      chart("Success", axis, lines("SuccessRate"), percent, [worst < 0.9 ? 0 : 0.9, 1]),
      series.some((each) => each.P95.some(Boolean)) &&
        chart(isTCP ? "P95 to connect" : "P95", axis, lines("P95"), duration),
    ),
  );
}

/**
 * @param {ConfigChange[]} changes
 * @param {ConfigEntry | null} resolver
 */
function changeList(changes, resolver) {
  const items = changes.map(({ Time, Kind, Name, Action, Weights }, index) => {
    const shares = Object.entries(Weights ?? {}).map(([name, weight]) => `${weight}% to ${versionOf(resolver, name)}`);
    return h(
      "li",
      {},
      h("strong", {}, index + 1),
      h("span", { class: "muted" }, clock(Time)),
      h(
        "p",
        {},
        link(`${Kind}/${Name}`, to(["config", Kind, Name, "history"])),
        ` ${Action}d`,
        Weights && `: ${shares.join(", ")}`,
      ),
    );
  });
  return section("Changes of configuration", h("ul", { class: "card changes" }, items.toReversed()));
}

/**
 * @param {TrafficHistory} history
 * @param {ConfigEntry | null} resolver
 */
export function trafficCharts(history, resolver) {
  const { Inbound, Outbound, Subsets = [], Changes, Steps, Step, End, Truncated } = history;
  const versions = (Subsets.some((each) => each.Subset || each.Datacenter) ? Subsets : []).map((each, index) => ({
    ...each,
    name: subsetName(resolver, each),
    style: lineStyle(index),
  }));
  /** @type {(series: TrafficSeries | undefined, style: string) => typeof versions} */
  const total = (series, style) => (series ? [{ ...series, name: "All calls", style }] : []);
  const incoming = [...total(Inbound, versions.length ? "series-total" : lineStyle(0)), ...versions];
  const start = Steps ? `began to count at ${clock(End - Steps * Step)}` : "has only just begun to count";
  const [first, second] = [
    Steps > 0 && incoming.length > 0 && charts("Incoming calls, last 15 minutes", history, incoming),
    Steps > 0 && Outbound && charts("Outgoing calls, last 15 minutes", history, total(Outbound, lineStyle(0))),
  ].filter(Boolean);
  return [
    Truncated && notice("warn", "Some lines may be missing, because there are more than the leader keeps."),
    first,
    Steps < ALL_STEPS && (Inbound || Outbound) && h("p", { class: "hint" }, `The current leader ${start}.`),
    Changes && changeList(Changes, resolver),
    second,
  ];
}
