/** The past of a folder: its timeline, and its deleted keys. */

import { badge, time } from "../../components/badges.js";
import { commandBlock } from "../../components/form.js";
import { live, once } from "../../components/live.js";
import { button, link, linkButton } from "../../components/page.js";
import { empty } from "../../components/states.js";
import { table } from "../../components/table.js";
import { mayAccess, read } from "../../core/api.js";
import { h } from "../../core/dom.js";
import { count } from "../../core/format.js";
import { here, param } from "../../core/location.js";
import { lictor } from "../../core/shell.js";
import * as sources from "../../core/sources.js";
import { keyAddress, parentOf } from "../kv/store.js";
import { rollBack } from "./kv.js";
import { reportTo, TONES } from "./revisions.js";
import { tokenName } from "./tokens.js";

const MAX_KEYS = 5;

/** @typedef {KeyEvent[]} Write The changes with one index. */

/**
 * @param {string} prefix
 * @param {Write} write
 */
function keysOf(prefix, write) {
  const line = (/** @type {KeyEvent} */ { Key, Action }) =>
    h(
      "p",
      {},
      badge(Action, TONES[Action]),
      " ",
      link(Key.slice(prefix.length) || Key, keyAddress(Key, { history: true })),
    );
  const more = write.slice(MAX_KEYS);
  return h(
    "div",
    {},
    write.slice(0, MAX_KEYS).map(line),
    more.length > 0 && h("details", {}, h("summary", {}, count(more.length, "more key")), more.map(line)),
  );
}

/**
 * @param {string} prefix
 * @param {KeyEvents} page
 * @param {(write: Write) => Child} action
 */
function writes(prefix, { Changes, Next, CompleteAfter }, action) {
  const isCut = CompleteAfter > 0 && (!Next || CompleteAfter >= (Changes.at(-1)?.Index ?? 0));
  return [
    Changes.length > 0 &&
      table(
        "changes",
        [
          { name: "Keys", cell: (write) => keysOf(prefix, write) },
          { name: "When", cell: ([first]) => time(first.Time) },
          { name: "By", cell: ([first]) => tokenName(first.Accessor) },
          { name: "Index", cell: ([first]) => first.Index, numeric: true },
          { name: "Undo", cell: action },
        ],
        [...Map.groupBy(Changes, (change) => change.Index).values()],
      ),
    h(
      "div",
      { class: "pager" },
      h(
        "span",
        { class: "muted" },
        Next.startsWith(`${Changes.at(-1)?.Index}:`) && "The last row may go on among the older ones. ",
        isCut && `Changes up to index ${CompleteAfter} may be missing.`,
      ),
      h(
        "span",
        { class: "cluster" },
        param("from") && linkButton("Newest", here({ from: null }), "small"),
        Next && linkButton("Older", here({ from: Next }), "small"),
      ),
    ),
  ];
}

/** @type {View} */
export function folderTimeline(signal, prefix) {
  const source = sources.keyEvents("folder", prefix, param("from"));
  const problem = h("div", { class: "stack" });
  return once(signal, source.needs, async () => {
    const writable = Boolean(prefix) && (await mayAccess("write", "key", prefix, signal));
    const undo = (/** @type {Write} */ [{ Index }]) =>
      writable &&
      button("Roll back to before this", () => reportTo(problem, rollBack(signal, prefix, Index - 1, true)), "small");
    return [
      problem,
      live(signal, [source], (page) => [
        !page.Changes.length && !page.Next && empty("No changes", "The history has no change of a key in this folder."),
        writes(prefix, page, undo),
      ]),
      commandBlock(lictor("kv timeline", {}, ...(prefix ? [prefix] : []))),
    ];
  });
}

/**
 * The deepest folder that has all keys of `write`, also those on later pages. They are sorted.
 * @param {string} prefix
 * @param {Write} write
 */
async function commonFolder(prefix, write) {
  const [{ Key, Index }] = write;
  let last = write[write.length - 1].Key;
  for (let more = true; more;) {
    const source = sources.keyEvents("deleted", prefix, `${Index}:${last}`);
    const { Changes, Next } = await read({ ...source, query: { ...source.query, limit: 1000 } });
    last = Changes.findLast((change) => change.Index === Index)?.Key ?? last;
    more = Boolean(Next) && Changes.at(-1)?.Index === Index;
  }
  let folder = Key.slice(0, Key.lastIndexOf("/") + 1);
  while (!last.startsWith(folder)) folder = parentOf(folder);
  return folder;
}

/** @type {View} */
export function deletedKeys(signal, prefix) {
  const problem = h("div", { class: "stack" });

  /** @param {Write} write */
  function undo(write) {
    const [{ Key, Index, PreviousIndex }] = write;
    if (write.every((each) => !each.PreviousIndex)) return h("span", { class: "muted" }, "Purged");
    if (write.length === 1)
      return button("Restore", () => reportTo(problem, rollBack(signal, Key, PreviousIndex, false)), "small");
    const restore = async () => {
      const folder = await commonFolder(prefix, write);
      if (!folder) throw new Error("These keys have no folder in common. Restore each from its history.");
      await rollBack(signal, folder, Index - 1, true);
    };
    return button("Restore folder", () => reportTo(problem, restore()), "small");
  }

  return [
    problem,
    live(signal, [sources.keyEvents("deleted", prefix, param("from"))], (page) => [
      !page.Changes.length && !page.Next && empty("No deleted keys", "The history has no deleted key in this folder."),
      writes(prefix, page, undo),
    ]),
    commandBlock(lictor("kv deleted", {}, ...(prefix ? [prefix] : []))),
  ];
}
