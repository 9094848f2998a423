/** The past of a folder: its timeline, and its deleted keys. */

import { badge, mono, time } from "../../components/badges.js";
import { commandBlock } from "../../components/form.js";
import { live, once } from "../../components/live.js";
import { button, link, linkButton } from "../../components/page.js";
import { empty } from "../../components/states.js";
import { table } from "../../components/table.js";
import { mayAccess } from "../../core/api.js";
import { h } from "../../core/dom.js";
import { count } from "../../core/format.js";
import { here, param } from "../../core/location.js";
import { lictor } from "../../core/shell.js";
import * as sources from "../../core/sources.js";
import { keyAddress } from "../kv/store.js";
import { exclusionNote } from "./coverage.js";
import { rollBack } from "./kv.js";
import { reportTo, TONES } from "./revisions.js";
import { tokenName } from "./tokens.js";
import { askToUndelete } from "./undelete.js";

const MAX_KEYS = 5;

/** @typedef {KeyEvent[]} Write The changes with one index. */

/** @type {(prefix: string, key: string) => Child} */
const keyLink = (prefix, key) => link(key.slice(prefix.length) || key, keyAddress(key, { history: true }));

/**
 * @param {string} prefix
 * @param {Write} write
 */
function keysOf(prefix, write) {
  const line = (/** @type {KeyEvent} */ { Key, Action }) =>
    h("p", {}, badge(Action, TONES[Action]), " ", keyLink(prefix, Key));
  const more = write.slice(MAX_KEYS);
  return h(
    "div",
    {},
    write.slice(0, MAX_KEYS).map(line),
    more.length > 0 && h("details", {}, h("summary", {}, count(more.length, "more key")), more.map(line)),
  );
}

/**
 * @param {{Next: string, CompleteAfter: number}} page
 * @param {number} oldest The index of its last row.
 * @param {Child} [note]
 */
function pager({ Next, CompleteAfter }, oldest, note) {
  const isCut = CompleteAfter > 0 && (!Next || CompleteAfter >= oldest);
  return h(
    "div",
    { class: "pager" },
    h("span", { class: "muted" }, note, isCut && `Changes up to index ${CompleteAfter} may be missing.`),
    h(
      "span",
      { class: "cluster" },
      param("from") && linkButton("Newest", here({ from: null }), "small"),
      Next && linkButton("Older", here({ from: Next }), "small"),
    ),
  );
}

/**
 * @param {string} prefix
 * @param {KeyEvents} page
 * @param {(write: Write) => Child} action
 */
function writes(prefix, page, action) {
  const oldest = page.Changes.at(-1)?.Index ?? 0;
  return [
    page.Changes.length > 0 &&
      table(
        "changes",
        [
          { name: "Keys", cell: (write) => keysOf(prefix, write) },
          { name: "When", cell: ([first]) => time(first.Time) },
          { name: "By", cell: ([first]) => tokenName(first.Accessor) },
          { name: "Index", cell: ([first]) => first.Index, numeric: true },
          { name: "Undo", cell: action },
        ],
        [...Map.groupBy(page.Changes, (change) => change.Index).values()],
      ),
    pager(page, oldest, page.Next.startsWith(`${oldest}:`) && "The last row may go on among the older ones. "),
  ];
}

/** @type {View} */
export function folderTimeline(signal, prefix) {
  const source = sources.keyEvents(prefix, param("from"));
  const problem = h("div", { class: "stack" });
  return once(signal, source.needs, async () => {
    const writable = Boolean(prefix) && (await mayAccess("write", "key", prefix, signal));
    const undo = (/** @type {Write} */ [{ Index }]) =>
      writable &&
      button("Roll back to before this", () => reportTo(problem, rollBack(signal, prefix, Index - 1, true)), "small");
    return [
      problem,
      writable && exclusionNote(prefix, true),
      live(signal, [source], (page) => [
        !page.Changes.length && !page.Next && empty("No changes", "The history has no change of a key in this folder."),
        writes(prefix, page, undo),
      ]),
      commandBlock(lictor("kv timeline", {}, ...(prefix ? [prefix] : []))),
    ];
  });
}

/**
 * @param {string} prefix
 * @param {KeyDelete} row
 */
function deletedOf(prefix, { Count, Keys, Prefix }) {
  const more = Count - Keys.length;
  return h(
    "div",
    {},
    Count > 1 && h("p", {}, h("strong", {}, count(Count, "key")), Prefix && [" that begin with ", mono(Prefix)]),
    Keys.map((key) => h("p", {}, keyLink(prefix, key))),
    more > 0 && h("p", { class: "muted" }, `And ${count(more, "more key")}`),
  );
}

/** @type {View} */
export function deletedKeys(signal, prefix) {
  const problem = h("div", { class: "stack" });
  const restore = (/** @type {KeyDelete} */ { Index, Count, Purged }) =>
    Purged === Count
      ? h("span", { class: "muted" }, "Purged")
      : button("Restore", () => reportTo(problem, askToUndelete(signal, prefix, Index)), "small");
  /** @type {Column<KeyDelete>[]} */
  const columns = [
    { name: "Keys", cell: (row) => deletedOf(prefix, row) },
    { name: "When", cell: (row) => time(row.Time) },
    { name: "By", cell: (row) => tokenName(row.Accessor) },
    { name: "Index", cell: (row) => row.Index, numeric: true },
    { name: "Undo", cell: restore },
  ];
  return [
    problem,
    exclusionNote(prefix, true),
    live(signal, [sources.keyDeletes(prefix, param("from"))], (page) => [
      !page.Deletes.length && !page.Next && empty("No deleted keys", "The history has no deleted key in this folder."),
      page.Deletes.length > 0 && table("deletes", columns, page.Deletes),
      pager(page, page.Deletes.at(-1)?.Index ?? 0),
    ]),
    commandBlock(lictor("kv deleted", {}, ...(prefix ? [prefix] : []))),
  ];
}
