/** The tree of keys. A folder is read when it is opened, some hundred names at a time. */

import { badge } from "../../components/badges.js";
import { icon } from "../../components/icons.js";
import { button } from "../../components/page.js";
import { failure, loading } from "../../components/states.js";
import { h, patch, replace } from "../../core/dom.js";
import * as sources from "../../core/sources.js";
import { watch } from "../../core/watch.js";
import { locks } from "./locks.js";
import { addressOf, isFolder } from "./store.js";

const STEP = 200;

/** The folders that the user has opened; they stay open from page to page. */
const opened = new Set();

/**
 * The content of the folder `prefix`.
 * @param {AbortSignal} signal
 * @param {string} prefix
 * @param {string} current The key to mark.
 * @param {() => Child} whenEmpty
 */
export function tree(signal, prefix, current, whenEmpty) {
  const [list, end] = [h("ul", { class: "tree" }), h("div", {}, loading())];
  /** @type {Map<string, {element: HTMLElement, mark: HTMLElement, gone: AbortController}>} */
  const rows = new Map();
  let reading = new AbortController();
  /** @type {Set<string>} */
  let locked = new Set();
  const lockNote = h("div");

  function markLocks() {
    for (const [name, { mark }] of rows) patch(mark, locked.has(name) && badge("locked", "info"));
  }

  /** @param {import("./locks.js").Locks | Unavailable | null} found */
  function onLocks(found) {
    const isKnown = found !== null && "Locks" in found;
    locked = new Set(isKnown ? found.Locks.map((lock) => lock.Key) : []);
    markLocks();
    const isComplete = isKnown && !found.Omitted;
    patch(lockNote, !isComplete && rows.size > 0 && h("p", { class: "tree-note hint" }, "Not every lock is marked."));
  }

  /** @param {string[]} names */
  function showRows(names) {
    const wanted = new Set(names);
    for (const [name, { element, gone }] of rows) {
      if (wanted.has(name)) continue;
      gone.abort();
      element.remove();
      rows.delete(name);
    }
    let next = list.firstChild; // rows that stay are not moved, and so keep the focus
    for (const name of names) {
      if (rows.has(name)) {
        next = next?.nextSibling ?? null;
        continue;
      }
      const [gone, mark] = [new AbortController(), h("span")];
      const element = item([signal, gone.signal], name, name.slice(prefix.length), current, mark);
      rows.set(name, { element, mark, gone });
      list.insertBefore(element, next);
    }
    markLocks();
  }

  /** @param {number} limit */
  function follow(limit) {
    reading.abort();
    reading = new AbortController();
    const source = sources.keyNames(prefix, limit + 1);
    const onError = (/** @type {unknown} */ error) => patch(end, failure(error, source.needs));
    const onNames = (/** @type {string[]} */ names) => {
      showRows(names.slice(0, limit).filter((name) => name !== prefix));
      if (names.length > limit)
        patch(
          end,
          h(
            "p",
            { class: "tree-note" },
            button("Show more", () => follow(limit * 2), "small"),
          ),
        );
      else patch(end, !rows.size && whenEmpty());
    };
    watch(source, AbortSignal.any([signal, reading.signal]), onNames, onError);
  }

  follow(STEP);
  watch(locks({ prefix, separator: "/" }), signal, onLocks, () => onLocks(null));
  return h("div", {}, list, end, lockNote);
}

/**
 * @param {AbortSignal[]} signals
 * @param {string} name
 * @param {string} label
 * @param {string} current
 * @param {HTMLElement} mark Follows the label.
 */
function item(signals, name, label, current, mark) {
  const anchor = h(
    "a",
    { href: addressOf(name), "aria-current": name === current && "page" },
    icon(isFolder(name) ? "kv" : "key"),
    h("span", {}, label),
    mark,
  );
  if (!isFolder(name)) return h("li", {}, h("div", { class: "tree-row" }, anchor));

  const children = h("div", { class: "tree-children" });
  const toggle = h(
    "button",
    { type: "button", "aria-label": `Expand ${label}`, onclick: () => expand(!opened.has(name)) },
    icon("chevron"),
  );
  let reading = new AbortController();

  /** @param {boolean} open */
  function expand(open) {
    reading.abort();
    reading = new AbortController();
    if (open) opened.add(name);
    else opened.delete(name);
    toggle.setAttribute("aria-expanded", String(open));
    const nothing = () => h("p", { class: "tree-note muted" }, "Empty");
    replace(children, open && tree(AbortSignal.any([...signals, reading.signal]), name, current, nothing));
  }

  expand(opened.has(name));
  return h("li", {}, h("div", { class: "tree-row" }, toggle, anchor), children);
}
