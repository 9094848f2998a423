/** Draws the mesh: with figures on every edge while it is small, and as a grid of names when it is large. */

import { canvas, diagram, edgePath, fitted, SMALL } from "../../components/diagram.js";
import { h, patch, svg } from "../../core/dom.js";
import { byteRate, latency, number, percent, rate } from "../../core/format.js";
import { columns, curve } from "../../core/layout.js";
import {
  byImportance,
  byName,
  byPair,
  connections,
  isTCP,
  OUTSIDE,
  servicesOf,
  titleOf,
  toneOf,
  total,
} from "./traffic.js";

/** The most edges that are drawn with labels, and the most that the grid draws at all. */
const MAX_LABELLED = 60;
const MAX_DRAWN = 120;
const MAX_PROBLEMS = 40;

/**
 * @typedef {object} Style
 * @property {(name: string) => string} href
 * @property {(name: string) => import("./nodes.js").Look} look
 * @property {(name: string) => boolean} dimmed
 * @property {string} selected
 */

/** @param {{kind: string}} look */
const isGateway = ({ kind }) => kind.endsWith("gateway");

/** @type {(edges: Edge[], direction: string) => string} */
const loadOf = (edges, direction) => `${edges.every(isTCP) ? "TCP" : rate(total(edges).Rate)} ${direction}`;

/** @param {Edge} edge */
function figuresOf(edge) {
  const lines = [];
  if (isTCP(edge)) {
    if (edge.Open || edge.Requests) lines.push(connections(edge));
    if (edge.ByteRate) lines.push(byteRate(edge.ByteRate));
    if (edge.Failures) lines.push(`${number(edge.Failures)} failed`);
  } else if (edge.SuccessRate !== null && edge.Requests) {
    lines.push(`${rate(edge.Rate)} · ${percent(edge.SuccessRate)}`);
    if (edge.P95 !== null) lines.push(`P95 ${latency(edge, "P95")}`);
  } else if (edge.Open) lines.push(`${number(edge.Open)} open`);
  if (edge.Denied) lines.push(`${number(edge.Denied)} denied`);
  if (edge.Recovered) lines.push("recovered");
  return lines;
}

/**
 * The requests of a pair, then its connections.
 * @param {Edge[]} pair
 */
function linesOf(pair) {
  const requests = pair.filter((edge) => !isTCP(edge)).flatMap(figuresOf);
  const others = pair.filter(isTCP).flatMap(figuresOf);
  const lines = [...requests, ...others.map((line, at) => (requests.length && !at ? `TCP: ${line}` : line))];
  return lines.length ? lines : ["idle"];
}

/**
 * @param {Edge[]} edges
 * @param {Style} style
 */
export function graph(edges, style) {
  const names = servicesOf(edges);
  // The order decides ties in the layout, which must not change with the figures.
  const pairs = byPair(byName(edges.filter((edge) => edge.Source !== edge.Destination)));
  const drawn = pairs.map(([worst]) => worst);
  if (drawn.length > MAX_LABELLED || names.length > MAX_LABELLED + 1) return grid(names, drawn, style);

  const incoming = Map.groupBy(edges, (edge) => edge.Destination);
  const outgoing = Map.groupBy(edges, (edge) => edge.Source);
  const boxes = names.map((name) => ({
    id: name,
    title: titleOf(name),
    detail:
      style.look(name).kind ||
      loadOf(incoming.get(name) ?? outgoing.get(name) ?? [], incoming.has(name) ? "in" : "out"),
    href: style.href(name),
    ...style.look(name),
    rounded: name === OUTSIDE || isGateway(style.look(name)),
    selected: name === style.selected,
    dimmed: style.dimmed(name),
  }));
  const arrows = pairs.map((pair) => ({
    from: pair[0].Source,
    to: pair[0].Destination,
    lines: linesOf(pair),
    tone: toneOf(pair[0]),
    dashed: pair.some((edge) => edge.Denied > 0),
  }));
  return diagram("Services and their traffic", boxes, arrows);
}

/** The service under the pointer or with the focus; a live update keeps its edges. */
let pointed = "";

/**
 * @param {string[]} names
 * @param {Edge[]} edges
 * @param {Style} style
 */
function grid(names, edges, style) {
  const labels = new Map(names.map((name) => [name, fitted(titleOf(name), SMALL, 140)]));
  const pill = { width: Math.ceil(Math.max(...[...labels.values()].map((label) => label.width))) + 25, height: 20 };
  const layout = columns(
    names,
    edges.map((edge) => ({ from: edge.Source, to: edge.Destination })),
    pill,
  );
  const at = (/** @type {string} */ name) => layout.nodes.get(name) ?? { x: 0, y: 0 };
  const problems = byImportance(edges.filter((edge) => toneOf(edge) !== "plain"));
  const usual = edges.length <= MAX_DRAWN ? edges : problems.slice(0, MAX_PROBLEMS);

  /** @type {(edge: Edge, tone: Tone) => Child} */
  const line = (edge, tone) => {
    const [from, to] = [at(edge.Source), at(edge.Destination)];
    const ends = [
      { x: from.x + pill.width / 2, y: from.y },
      { x: to.x - pill.width / 2, y: to.y },
    ];
    return edgePath(curve(ends), { tone, dashed: edge.Denied > 0 });
  };
  /** @param {string} name */
  const box = (name) => [
    svg("rect", { ...pill, rx: isGateway(style.look(name)) ? 10 : 3 }),
    svg("circle", { cx: 9, cy: pill.height / 2, r: 3 }),
    svg("text", { x: 17, y: 14 }, labels.get(name)?.text),
  ];
  const place = (/** @type {string} */ name) =>
    `translate(${at(name).x - pill.width / 2} ${at(name).y - pill.height / 2})`;

  function highlight() {
    const own = edges.filter((edge) => edge.Source === pointed || edge.Destination === pointed);
    return [
      own.map((edge) => line(edge, toneOf(edge) === "plain" ? "info" : toneOf(edge))),
      servicesOf(own).map((name) =>
        svg("g", { class: `node selected ${style.look(name).tone}`, transform: place(name) }, box(name)),
      ),
    ];
  }
  /** @param {string} name */
  const point = (name) => (/** @type {Event} */ event) => {
    pointed = name;
    const layer = /** @type {Element} */ (event.currentTarget).closest("svg")?.querySelector(".highlight");
    if (layer) patch(layer, highlight());
  };

  const nodes = names.map((name) =>
    svg(
      "a",
      {
        href: style.href(name),
        class: `node ${style.look(name).tone}${name === style.selected ? " selected" : ""}${style.dimmed(name) ? " dimmed" : ""}`,
        transform: place(name),
        onpointerenter: point(name),
        onfocus: point(name),
        onpointerleave: point(""),
        onblur: point(""),
        onclick: point(""),
      },
      svg("title", {}, [name, ...style.look(name).notes.map((each) => each.text)].join("\n")),
      box(name),
    ),
  );
  const drawn =
    usual === edges
      ? ""
      : `Of ${number(edges.length)} edges, ${problems.length > MAX_PROBLEMS ? `the ${MAX_PROBLEMS} worst` : "only failing and denied ones"} are drawn. `;
  return [
    h(
      "p",
      { class: "hint" },
      `Callers are on the left. ${drawn}Point at a service to see its edges, and select it to see their figures.`,
    ),
    canvas(
      "Services and their traffic",
      layout,
      "grid",
      svg(
        "g",
        { class: "usual" },
        usual.filter((edge) => toneOf(edge) === "plain").map((edge) => line(edge, "plain")),
      ),
      svg("g", { class: "usual" }, nodes),
      svg(
        "g",
        { class: "usual" },
        usual.filter((edge) => toneOf(edge) !== "plain").map((edge) => line(edge, toneOf(edge))),
      ),
      svg("g", { class: "highlight", "aria-hidden": "true" }, highlight()),
    ),
  ];
}
