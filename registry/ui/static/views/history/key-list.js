/** The keys that a change affects, for a dialog. */

import { h } from "../../core/dom.js";
import { count } from "../../core/format.js";

/** More lines would be slow to draw. The command line prints them all. */
const MAX_LINES = 2000;

/**
 * One line for each key, in a box that scrolls; nothing if there is none.
 * @param {string} title
 * @param {string[]} lines
 * @param {number} [total] If `lines` has only the first.
 */
export function keyList(title, lines, total = lines.length) {
  const shown = lines.slice(0, MAX_LINES);
  const more = total > shown.length ? [`… and ${count(total - shown.length, "more key")}`] : [];
  return (
    total > 0 &&
    h(
      "div",
      { class: "stack tight" },
      h("p", {}, title),
      h("pre", { class: "output", tabindex: 0 }, [...shown, ...more].join("\n")),
    )
  );
}
