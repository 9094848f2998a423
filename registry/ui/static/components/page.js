/** The parts of a page: heading, tabs, sections, facts and blocks of code. */

import { h } from "../core/dom.js";
import { NONE, truncate } from "../core/format.js";
import { datacenter } from "../core/location.js";
import { concealing } from "./secrets.js";

/** @typedef {[text: string, address: string]} Link */

/**
 * @param {string} text
 * @param {string} href
 */
export const link = (text, href) => h("a", { href }, text);

/**
 * @param {string} text
 * @param {string} href
 */
export const linkButton = (text, href, style = "") => h("a", { href, class: `button ${style}` }, text);

/**
 * @param {string} text
 * @param {(event: MouseEvent) => unknown} onclick
 */
export const button = (text, onclick, style = "") =>
  h("button", { type: "button", class: `button ${style}`, onclick }, text);

/**
 * The page's heading, which also names the browser tab.
 * @param {string} title
 * @param {{parents?: Link[], summary?: Child, actions?: Child}} [parts]
 */
export function heading(title, { parents = [], summary, actions } = {}) {
  document.title = `${truncate(title, 80)} · ${datacenter()} · Lictor`;
  return h(
    "header",
    { class: "heading" },
    h(
      "div",
      {},
      parents.length > 0 &&
        h(
          "nav",
          { class: "parents", "aria-label": "Breadcrumb" },
          parents.map((each) => link(...each)),
        ),
      h("h1", { tabindex: -1 }, title),
      summary && h("p", { class: "muted" }, summary),
    ),
    h("div", { class: "cluster" }, actions),
  );
}

/**
 * @param {Link[]} links
 * @param {string} current The text of the present tab.
 */
export function tabs(links, current) {
  const items = links.map(([text, href]) => h("a", { href, "aria-current": text === current && "page" }, text));
  return h("nav", { class: "tabs", "aria-label": "Sections" }, items);
}

/**
 * @param {string} title
 * @param {...Child} content
 */
export const section = (title, ...content) => h("section", { class: "section" }, h("h2", {}, title), content);

/**
 * Names and values in a card. A row that is false is left out.
 * @param {...([string, Child] | false | undefined | "")} rows
 */
export function facts(...rows) {
  const items = rows.map(
    (row) => row && h("div", {}, h("dt", {}, row[0]), h("dd", {}, row[1] === 0 ? 0 : row[1] || NONE)),
  );
  return h("dl", { class: "card facts" }, items);
}

/**
 * A row of large figures.
 * @param {...[name: string, value: Child, tone?: Tone]} items
 */
export function figures(...items) {
  const cards = items.map(([name, value, tone]) =>
    h("div", { class: "card" }, h("dt", {}, name), h("dd", { class: tone && `text-${tone}` }, value)),
  );
  return h("dl", { class: "figures" }, cards);
}

/**
 * Preformatted text under a caption, with a button that copies it.
 * @param {string} caption
 * @param {string} text
 * @param {string} [shown] What to show in place of `text`.
 */
export function code(caption, text, shown = text) {
  return concealing([shown], ([visible], toggle) =>
    h(
      "figure",
      { class: "card code" },
      h("figcaption", {}, h("span", {}, caption), h("span", { class: "cluster" }, toggle, copyButton(text))),
      h("pre", { tabindex: 0 }, visible || h("span", { class: "muted" }, "Empty")),
    ),
  );
}

/** @param {string} text */
export function copyButton(text) {
  return button(
    "Copy",
    async (event) => {
      const target = /** @type {HTMLElement} */ (event.currentTarget);
      if (navigator.clipboard) await navigator.clipboard.writeText(text);
      else copyOverHTTP(text, target);
      target.textContent = "Copied";
      setTimeout(() => target.replaceChildren("Copy"), 1500);
    },
    "small",
  );
}

/**
 * A page that is served over plain HTTP has no Clipboard API.
 * @param {string} text
 * @param {HTMLElement} target
 */
function copyOverHTTP(text, target) {
  const field = h("textarea", { class: "visually-hidden" }, text);
  target.after(field);
  field.select();
  document.execCommand("copy");
  field.remove();
  target.focus();
}
