/** A small line chart over time. Its text keeps its size, and its lines stretch to any width. */

import { h, svg } from "../core/dom.js";
import { clock, NONE } from "../core/format.js";

/**
 * @typedef {{name: string, style: string, values: (number | null)[]}} Line
 * @typedef {{end: number, step: number, marks: number[]}} TimeAxis In Unix seconds. The last values end at `end`.
 */

const SPAN = 15 * 60;
/** Seconds after `end` that the axis includes, for a mark that is newer than the last value. */
const MARGIN = 20;
const TICK = 5 * 60;
const STYLES = 6;
/** Percent of the width within which marks share a label. */
const LABEL_GAP = 9;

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
 * The numbers of the marks at `places`; neighbors get a range.
 * @param {number[]} places
 */
function markLabels(places) {
  /** @type {{x: number, first: number, last: number}[]} */
  const groups = [];
  for (const [index, x] of places.entries()) {
    const group = groups.at(-1);
    if (group && x - group.x < LABEL_GAP) group.last = index + 1;
    else groups.push({ x, first: index + 1, last: index + 1 });
  }
  return groups.map(({ x, first, last }) =>
    svg("text", { x: `${x}%`, y: -7, class: "mark-label" }, first === last ? first : `${first}–${last}`),
  );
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
  const columns = lines[0].values.map((_, index) =>
    svg(
      "rect",
      { x: xOf(startOf(index)), width: xOf(end - SPAN + step), height: 100 },
      svg("title", {}, [clock(startOf(index)), ...valuesAt(index)].join("\n")),
    ),
  );
  const levels = [min, (min + max) / 2, max];
  const ticks = [0, 1, 2].map((back) => (Math.floor(end / TICK) - back) * TICK);
  const places = marks.map((time) => Math.min(xOf(time), 100));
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
        svg("path", { class: "mark", d: places.map((x) => `M${x} -3V100`).join("") }),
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
