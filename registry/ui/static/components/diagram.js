/** Draws a small directed graph with labelled edges as SVG. */

import { h, svg } from "../core/dom.js";
import { abridge } from "../core/format.js";
import { layered } from "../core/layout.js";

/**
 * @typedef {{text: string, tone?: Tone}} Note
 * @typedef {{id: string, title: string, detail: string, notes?: Note[], rounded?: boolean, href?: string, tone?: Tone, selected?: boolean, dimmed?: boolean}} Box
 * @typedef {{from: string, to: string, lines: string[], tone?: Tone, dashed?: boolean}} Arrow
 */

/** On a narrow screen, a diagram runs from top to bottom. */
export const narrow = matchMedia("(width < 720px)");

const TONES = ["plain", "good", "warn", "bad", "info"];
const LINE = 15;
/** The fonts of diagram.css. */
const NAME = "600 13.5px";
export const SMALL = "11.5px";
/** A diagram shrinks this far to fit; a larger one scrolls. */
const MIN_SCALE = 0.75;

const ruler = /** @type {CanvasRenderingContext2D} */ (h("canvas").getContext("2d"));
let rulerFont = "";

/**
 * `text`, shortened to at most `most` pixels, and its width. SVG text does neither by itself.
 * @param {string} text
 * @param {string} font Weight and size.
 * @param {number} most
 */
export function fitted(text, font, most) {
  if (font !== rulerFont) ruler.font = `${font} ${getComputedStyle(document.body).fontFamily}`;
  rulerFont = font;
  let shown = abridge(text, 80);
  while (ruler.measureText(shown).width > most) shown = abridge(text, [...shown].length - 1);
  return { text: shown, width: ruler.measureText(shown).width };
}

/**
 * Widths grow in steps, so that a changing figure seldom moves the layout.
 * @param {number} width
 */
const stepped = (width) => Math.ceil(width / 16) * 16;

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
  const most = narrow.matches ? 116 : 180;
  const sized = boxes.map((box) => {
    const [name, note] = [fitted(box.title, NAME, most), fitted(box.detail, SMALL, most)];
    const notes = (box.notes ?? []).map((each) => ({ ...each, ...fitted(each.text, SMALL, 200) }));
    const widest = Math.max(...[name, note, ...notes].map((each) => each.width));
    return { ...box, name, note, notes, width: Math.max(stepped(widest + 38), 112), height: 52 + notes.length * 16 };
  });
  const links = arrows.map((arrow) => {
    const rows = arrow.lines.map((line) => fitted(line, SMALL, narrow.matches ? most : 260));
    const width = rows.length ? stepped(Math.max(...rows.map((row) => row.width)) + 10) : 0;
    return { ...arrow, rows, label: { width, height: rows.length * LINE + 8 } };
  });
  const fits = (/** @type {{width: number}} */ { width }) =>
    width * MIN_SCALE < innerWidth - (narrow.matches ? 42 : 282);
  const [across, down] = [layered(sized, links, false), layered(sized, links, true)];
  const layout = (!narrow.matches && fits(across)) || across.width <= down.width ? across : down;

  const labels = links.map(({ lines, rows, tone = "plain", label: { width, height } }, index) => {
    const { x, y } = layout.links[index].label;
    return (
      rows.length > 0 &&
      svg(
        "g",
        { class: `label ${tone}`, transform: `translate(${x} ${y - height / 2})` },
        svg("title", {}, lines.join("\n")),
        svg("rect", { x: -width / 2, width, height, rx: 6 }),
        rows.map((row, number) => svg("text", { y: (number + 1) * LINE }, row.text)),
      )
    );
  });
  const nodes = sized.map(
    ({ title, detail, notes, rounded, name, note, href, tone = "plain", selected, dimmed }, index) => {
      const { x, y, width, height } = layout.nodes[index];
      return svg(
        href ? "a" : "g",
        {
          href,
          class: `node ${tone}${selected ? " selected" : ""}${dimmed ? " dimmed" : ""}`,
          transform: `translate(${x} ${y})`,
        },
        svg("title", {}, `${title}: ${detail}`),
        svg("rect", { width, height, rx: rounded ? 24 : 7, class: rounded && "rounded" }),
        svg("circle", { cx: 16, cy: 18, r: 4 }),
        svg("text", { x: 27, y: 22.5, class: "name" }, name.text),
        svg("text", { x: 27, y: 40, class: "detail" }, note.text),
        notes.map((each, row) =>
          svg("text", { x: 27, y: 56 + row * 16, class: `status ${each.tone ?? "plain"}` }, each.text),
        ),
      );
    },
  );
  const edges = arrows.map((arrow, index) => edgePath(layout.links[index].path, arrow));
  return canvas(
    label,
    layout,
    fits(layout) ? "fit" : "",
    svg("g", {}, edges),
    svg("g", {}, labels),
    svg("g", {}, nodes),
  );
}
