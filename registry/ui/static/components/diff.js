/** The difference between two texts, and what an editor shows when its check-and-set fails. */

import { diffLines } from "../core/diff.js";
import { h } from "../core/dom.js";
import { count } from "../core/format.js";
import { concealing } from "./secrets.js";
import { notice } from "./states.js";

const CONTEXT = 3;
const MAX_LINES = 2000;
const TAGS = /** @type {const} */ ({ " ": "span", "-": "del", "+": "ins" });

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
 * @param {import("../core/diff.js").Line[]} lines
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
  return h(
    "figure",
    { class: "card code diff" },
    (caption || toggle) && h("figcaption", {}, h("span", {}, caption || "Has a private key"), toggle),
    h(
      "pre",
      { tabindex: 0 },
      shown.slice(0, MAX_LINES).map(({ sign, text }) => h(TAGS[sign], {}, `${sign} ${text}`)),
      shown.length === 0 && "The content is the same.",
      shown.length > MAX_LINES && `and ${count(shown.length - MAX_LINES, "more line")}`,
    ),
  );
}

/** @param {boolean} exists */
export function notSaved(exists) {
  return notice(
    "bad",
    exists
      ? "Not saved: someone else has written it. Merge their changes into yours, or save again to replace them."
      : "Not saved: it was deleted while you were editing. Save again to create it.",
  );
}

/**
 * @param {string | null} theirs What is stored now; null if it was deleted.
 * @param {string} ours
 */
export function conflict(theirs, ours) {
  return [notSaved(theirs !== null), theirs !== null && diff(theirs, ours, "− stored now, + yours")];
}
