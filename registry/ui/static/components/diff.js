/** The difference between two texts. */

import { diffLines, diffWords } from "../core/diff.js";
import { h } from "../core/dom.js";
import { count } from "../core/format.js";
import { concealing } from "./secrets.js";

/** @typedef {import("../core/diff.js").Part} Part */

const CONTEXT = 3;
const MAX_LINES = 2000;
/** Characters that stay at each end of a long, unchanged part of a changed line. */
const LINE_CONTEXT = 150;
/** The runs of blank characters that get a symbol, in each part of a line. */
const MAX_BLANKS = 20;
const TAGS = /** @type {const} */ ({ " ": "span", "-": "del", "+": "ins" });

/** A run of tabs, or another character that looks like a space or like nothing. */
const BLANK = /\t+|(?! )[\p{Cc}\p{Cf}\p{Z}]/gu;

/**
 * The changed lines with a few around them. Null stands for something that does not exist.
 * @param {string | null} before
 * @param {string | null} after
 * @param {Child} [caption]
 */
export function diff(before, after, caption) {
  return concealing([before, after], ([old, next], toggle) => figure(diffLines(old, next), caption, toggle));
}

/**
 * @param {Part[]} lines
 * @param {Child} caption
 * @param {Child} toggle
 */
function figure(lines, caption, toggle) {
  const nearChange = (/** @type {number} */ index) =>
    lines.slice(Math.max(0, index - CONTEXT), index + CONTEXT + 1).some((line) => line.sign !== " ");
  const shown = lines.flatMap(({ sign, text }, index) => {
    if (nearChange(index)) return [{ sign, text }];
    return index > 0 && nearChange(index - 1) ? [{ sign, text: "⋯" }] : [];
  });
  const first = shown.slice(0, MAX_LINES);
  const edits = editsOf(first);
  const row = (/** @type {Part} */ line) =>
    h(TAGS[line.sign], {}, `${line.sign} `, line.sign === " " ? line.text : changedLine(line, edits.get(line)));
  return h(
    "figure",
    { class: "card code diff" },
    (caption || toggle) && h("figcaption", {}, h("span", {}, caption || "Has a private key"), toggle),
    h(
      "pre",
      { tabindex: 0 },
      first.map(row),
      shown.length === 0 && "The content is the same.",
      shown.length > MAX_LINES && `and ${count(shown.length - MAX_LINES, "more line")}`,
    ),
  );
}

/**
 * The parts of each removed line that resembles the added line in its place, and of that line.
 * @param {Part[]} lines
 */
function editsOf(lines) {
  /** @type {Map<Part, Part[]>} */
  const edits = new Map();
  /** @type {Part[]} */
  let removed = [];
  for (const line of lines) {
    if (line.sign === " ") removed = [];
    if (line.sign === "-") removed.push(line);
    const old = line.sign === "+" && removed.shift();
    if (!old) continue;
    const parts = diffWords(old.text, line.text);
    const shared = parts.reduce((sum, { sign, text }) => sum + (sign === " " ? text.length : 0), 0);
    if (3 * shared >= Math.min(old.text.length, line.text.length)) edits.set(old, parts).set(line, parts);
  }
  return edits;
}

/**
 * @param {Part} line A removed or an added one.
 * @param {Part[]} [edit] Its parts, and those of its counterpart.
 */
function changedLine({ sign, text }, edit) {
  if (!text) return symbol("↵");
  if (!edit) return withBlanks(text, true);
  const parts = edit.filter((part) => part.sign === sign || part.sign === " ");
  return parts.map((part, index) => {
    const isLast = index === parts.length - 1;
    if (part.sign === " ") return withBlanks(shortened(part.text), isLast);
    return h("mark", {}, withBlanks(part.text, isLast || !part.text.trim()));
  });
}

/** @param {string} text */
function shortened(text) {
  if (text.length <= 3 * LINE_CONTEXT) return text;
  return `${text.slice(0, LINE_CONTEXT)} ⋯ ${text.slice(-LINE_CONTEXT)}`.toWellFormed();
}

/**
 * `text` with a symbol for each character that cannot be seen. The style draws them, so a copy has none.
 * @param {string} text
 * @param {boolean} showsEnd Whether the spaces at its end get symbols too.
 */
function withBlanks(text, showsEnd) {
  const end = showsEnd ? text.trimEnd().length : text.length;
  const spaces = (/** @type {string} */ run) => run && h("span", { class: "spaces" }, run);
  return [symbols(text.slice(0, end), (run) => run), symbols(text.slice(end), spaces)];
}

/**
 * @param {string} text
 * @param {(run: string) => Child} between Shows the text between two blanks.
 */
function symbols(text, between) {
  /** @type {Child[]} */
  const children = [];
  let start = 0;
  for (const { 0: blank, index } of text.matchAll(BLANK)) {
    if (children.length === MAX_BLANKS) break;
    children.push([between(text.slice(start, index)), symbol(nameOf(blank), blank)]);
    start = index + blank.length;
  }
  return [children, between(text.slice(start))];
}

/** @param {string} blank */
function nameOf(blank) {
  if (blank.startsWith("\t")) return blank.length > 1 ? `→×${blank.length}` : "→";
  return blank === "\r" ? "CR" : `U+${blank.codePointAt(0)?.toString(16).toUpperCase().padStart(4, "0")}`;
}

const symbol = (/** @type {string} */ name, blank = "") => h("span", { class: "blank", "data-symbol": name }, blank);
