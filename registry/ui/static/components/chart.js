/** A small line chart over time. Its text keeps its size, and its lines stretch to any width. */

import { h, svg } from "../core/dom.js";
import { clock, NONE, truncate } from "../core/format.js";

/**
 * @typedef {{name: string, style: string, values: (number | null)[]}} Line
 * @typedef {{start: number, end: number, label: string, tone: Tone}} Mark A moment, or a band.
 * @typedef {{end: number, step: number, marks: Mark[]}} TimeAxis In Unix seconds. The last values end at `end`.
 */

const SPAN = 15 * 60;
/** Seconds after `end` that the axis includes, for a mark that is newer than the last value. */
const MARGIN = 20;
const TICK = 5 * 60;
const STYLES = 6;
/** A character of a label, in percent of the narrowest chart. */
const CHARACTER = 2.9;
const LABEL_ROWS = 2;

/** @param {number} index */
export const lineStyle = (index) => `series-${index % STYLES}`;

/**
 * A round number from `value` on, whose half is round too.
 * @param {number} value
 */
function ceiling(value) {
  const unit = 10 ** Math.floor(Math.log10(value));
  return unit * ([1, 1.2, 1.6, 2, 3, 4, 6, 8].find((each) => each * unit >= value) ?? 10);
}

/**
 * The labels that have room above the chart: first those of rollouts, and the newest first.
 * @param {(Mark & {left: number, right: number})[]} marks
 */
function markLabels(marks) {
  /** @type {{x: number, half: number}[][]} */
  const rows = Array.from({ length: LABEL_ROWS }, () => []);
  const ranked = marks.toReversed().sort((a, b) => Number(a.tone === "plain") - Number(b.tone === "plain"));
  return ranked.map(({ label, tone, left, right }) => {
    const text = truncate(label, 24);
    const half = (text.length * CHARACTER) / 2;
    const x = Math.min((left + right) / 2, 108 - half);
    const row = rows.findIndex((taken) => taken.every((other) => Math.abs(other.x - x) > other.half + half));
    rows[row]?.push({ x, half });
    return row >= 0 && svg("text", { x: `${x}%`, y: -6 - 12 * row, class: `mark-label ${tone}` }, text);
  });
}

/**
 * @param {string} title
 * @param {TimeAxis} axis
 * @param {Line[]} lines Of the same length.
 * @param {(value: number) => string} format
 * @param {[min: number, max: number]} [range] By default, from zero to above the largest value.
 */
export function chart(title, { end, step, marks }, lines, format, range) {
  const largest = Math.max(0, ...lines.flatMap((line) => line.values.map(Number)));
  const [min, max] = range ?? [0, ceiling(largest * 1.05 || 1)];
  const steps = lines[0].values.length;
  const xOf = (/** @type {number} */ time) => +((100 * (time - end + SPAN)) / (SPAN + MARGIN)).toFixed(2);
  const yOf = (/** @type {number} */ value) => +((100 * (max - value)) / (max - min)).toFixed(2);
  const startOf = (/** @type {number} */ index) => end - (steps - index) * step;

  /** @param {Line} line A value without neighbors becomes a dot. */
  function path({ values, style }) {
    const points = values.map((value, index) => {
      if (value === null) return "";
      const point = `${xOf(startOf(index + 0.5))} ${yOf(value)}`;
      return index && values[index - 1] !== null ? `L${point}` : `M${point}h.1`;
    });
    return svg("path", { d: points.join(""), class: `series ${style}` });
  }

  const textOf = (/** @type {number | null} */ value) => (value === null ? NONE : format(value));
  const valuesAt = (/** @type {number} */ index) => lines.map((line) => `${line.name}: ${textOf(line.values[index])}`);
  const marksAt = (/** @type {number} */ index) =>
    marks.filter((it) => it.start < startOf(index + 1) && it.end >= startOf(index)).map((it) => it.label);
  const columns = lines[0].values.map((_, index) =>
    svg(
      "rect",
      { x: xOf(startOf(index)), width: xOf(end - SPAN + step), height: 100 },
      svg("title", {}, [clock(startOf(index)), ...valuesAt(index), ...marksAt(index)].join("\n")),
    ),
  );
  const levels = [min, (min + max) / 2, max];
  const ticks = [0, 1, 2].map((back) => (Math.floor(end / TICK) - back) * TICK);
  const within = (/** @type {number} */ time) => Math.max(0, Math.min(xOf(time), 100));
  const places = marks.map((mark) => ({ ...mark, left: within(mark.start), right: within(mark.end) }));
  const bands = places.map(({ left, right, tone }) =>
    svg("path", { class: `mark ${tone}`, d: `M${left} 0H${right}V100H${left}z` }),
  );
  return h(
    "figure",
    { class: "card chart" },
    h("figcaption", {}, title),
    svg(
      "svg",
      { role: "img", "aria-label": `${title}. Latest values: ${valuesAt(steps - 1).join(", ")}` },
      levels.map((value) => svg("text", { x: -7, y: `${yOf(value)}%`, dy: 4, class: "level" }, format(value))),
      ticks.map((time) => svg("text", { x: `${xOf(time)}%`, y: "100%", dy: 18 }, clock(time).slice(0, 5))),
      svg("g", {}, markLabels(places)),
      svg(
        "svg",
        { viewBox: "0 0 100 100", preserveAspectRatio: "none" },
        svg("path", {
          class: "rule",
          d: `M0 0h100M0 50h100M0 100h100${ticks.map((at) => `M${xOf(at)} 100v4`).join("")}`,
        }),
        svg("g", {}, bands),
        svg("g", {}, lines.map(path)),
        columns,
      ),
    ),
  );
}

/** @param {{name: string, style: string}[]} lines */
export function legend(lines) {
  const items = lines.map(({ name, style }) =>
    h(
      "li",
      { class: "cluster" },
      svg(
        "svg",
        { width: 24, height: 8, "aria-hidden": "true" },
        svg("path", { d: "M3 4h18", class: `series ${style}` }),
      ),
      name,
    ),
  );
  return h("ul", { class: "cluster wide legend", "aria-label": "Legend" }, items);
}
