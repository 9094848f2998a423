/** Draws a small directed graph with labelled edges as SVG. */

import { h, svg } from "../core/dom.js";
import { truncate } from "../core/format.js";
import { layered } from "../core/layout.js";

/**
 * @typedef {{id: string, title: string, detail: string, href?: string, tone?: Tone, selected?: boolean, dimmed?: boolean}} Box
 * @typedef {{from: string, to: string, lines: string[], tone?: Tone, dashed?: boolean}} Arrow
 */

/** On a narrow screen, a diagram runs from top to bottom. */
export const narrow = matchMedia("(width < 720px)");

const TONES = ["plain", "good", "warn", "bad", "info"];
const CHARACTER = 6.4;
const LINE = 15;
const MAX_LABEL = 30;

/**
 * A scrollable drawing with arrowheads for its edges.
 * @param {string} label
 * @param {{width: number, height: number}} size
 * @param {string} style
 * @param {...Child} content
 */
export function canvas(label, { width, height }, style, ...content) {
  const heads = TONES.map((tone) =>
    svg(
      "marker",
      {
        id: `head-${tone}`,
        class: tone,
        viewBox: "0 0 8 8",
        refX: 7,
        refY: 4,
        markerWidth: 8,
        markerHeight: 8,
        markerUnits: "userSpaceOnUse",
        orient: "auto",
      },
      svg("path", { d: "M0 0 8 4 0 8z" }),
    ),
  );
  return h(
    "div",
    { class: `card diagram ${style}`, role: "group", "aria-label": label, tabindex: 0 },
    svg("svg", { width, height, viewBox: `0 0 ${width} ${height}` }, svg("defs", {}, heads), content),
  );
}

/**
 * @param {string} d
 * @param {{tone?: Tone, dashed?: boolean}} arrow
 */
export function edgePath(d, { tone = "plain", dashed }) {
  return svg("path", { d, class: `edge ${tone}${dashed ? " dashed" : ""}`, "marker-end": `url(#head-${tone})` });
}

/**
 * @param {string} label
 * @param {Box[]} boxes
 * @param {Arrow[]} arrows
 */
export function diagram(label, boxes, arrows) {
  const vertical = narrow.matches;
  const longest = Math.max(...boxes.map((box) => Math.max(box.title.length * 7.6, box.detail.length * CHARACTER)));
  const size = { width: Math.round(Math.min(Math.max(longest + 40, 120), vertical ? 156 : 220)), height: 52 };
  const links = arrows.map(({ from, to, lines }) => {
    const characters = Math.min(Math.max(0, ...lines.map((line) => line.length)), MAX_LABEL);
    return { from, to, label: { width: Math.ceil(characters * CHARACTER) + 12, height: lines.length * LINE + 8 } };
  });
  const layout = layered(
    boxes.map((box) => box.id),
    links,
    size,
    vertical,
  );

  const labels = arrows.map(({ lines, tone = "plain" }, index) => {
    const [{ x, y }, { width, height }] = [layout.links[index].label, links[index].label];
    return (
      lines.length > 0 &&
      svg(
        "g",
        { class: `label ${tone}`, transform: `translate(${x} ${y - height / 2})` },
        svg("title", {}, lines.join("\n")),
        svg("rect", { x: -width / 2, width, height, rx: 6 }),
        lines.map((line, row) => svg("text", { y: (row + 1) * LINE }, truncate(line, MAX_LABEL))),
      )
    );
  });
  const nodes = boxes.map(({ id, title, detail, href, tone = "plain", selected, dimmed }) => {
    const { x = 0, y = 0 } = layout.nodes.get(id) ?? {};
    return svg(
      href ? "a" : "g",
      {
        href,
        class: `node ${tone}${selected ? " selected" : ""}${dimmed ? " dimmed" : ""}`,
        transform: `translate(${x - size.width / 2} ${y - size.height / 2})`,
      },
      svg("title", {}, `${title}: ${detail}`),
      svg("rect", { ...size, rx: 9 }),
      svg("circle", { cx: 16, cy: 18, r: 4 }),
      svg("text", { x: 27, y: 22.5, class: "name" }, truncate(title, Math.round((size.width - 40) / 7.6))),
      svg("text", { x: 27, y: 40, class: "detail" }, truncate(detail, Math.round((size.width - 36) / CHARACTER))),
    );
  });
  const edges = arrows.map((arrow, index) => edgePath(layout.links[index].path, arrow));
  const fits = layout.width * 0.75 < innerWidth - (vertical ? 32 : 280);
  return canvas(label, layout, fits ? "fit" : "", svg("g", {}, edges), svg("g", {}, labels), svg("g", {}, nodes));
}
