/** The pages of the key/value store: a folder, a key, and a new key. */

import { mono } from "../../components/badges.js";
import { confirm, toast } from "../../components/form.js";
import { ifWritable, live, once } from "../../components/live.js";
import { button, code, facts, heading, link, linkButton, tabs } from "../../components/page.js";
import { empty } from "../../components/states.js";
import { toolbar } from "../../components/table.js";
import { fitsInURL } from "../../core/api.js";
import { fromBase64, toText } from "../../core/bytes.js";
import { h, replace } from "../../core/dom.js";
import { count } from "../../core/format.js";
import { hasParam, navigate, navigation, param } from "../../core/location.js";
import { lictor } from "../../core/shell.js";
import * as sources from "../../core/sources.js";
import { folderRollback, keyHistory } from "../history/kv.js";
import { editor } from "./editor.js";
import { search } from "./search.js";
import { addressOf, isFolder, parentOf, readKey, remove, removeFolder } from "./store.js";
import { tree } from "./tree.js";

/**
 * As in Consul, `<folder>/create` makes a key and `<key>/edit` opens one. Here it opens for reading.
 * @type {View}
 */
export function kv(signal, ...path) {
  const last = path.at(-1);
  if (last === "create") return create([...path.slice(0, -1), ""].join("/"));
  const name = param("key") || (last === "edit" && path.length > 1 ? path.slice(0, -1) : path).join("/");
  if (!isFolder(name)) return key(signal, name);
  if (hasParam("rollback")) return [heading("Roll back", { parents: trail(name) }), folderRollback(signal, name)];
  return hasParam("create") ? create(name) : folder(signal, name);
}

/**
 * Links to the root, and to each folder down to `prefix`.
 * @param {string} prefix
 * @returns {import("../../components/page.js").Link[]}
 */
function trail(prefix) {
  if (!prefix) return [["Key/Value", addressOf("")]];
  const parent = parentOf(prefix);
  return [...trail(parent), [prefix.slice(parent.length, -1) || "/", addressOf(prefix)]];
}

/** @param {string} prefix */
function create(prefix) {
  return [heading("New key", { parents: trail(prefix) }), editor(prefix)];
}

/** @type {View} */
function folder(signal, prefix) {
  const parent = parentOf(prefix);
  const content = h("div");
  let visit = new AbortController();
  const nothing = () =>
    empty(
      "No keys here",
      "Create one, or write it from a terminal.",
      lictor("kv put", {}, `${prefix}greeting`, "hello"),
    );

  function show() {
    visit.abort();
    visit = new AbortController();
    const until = AbortSignal.any([signal, visit.signal]);
    replace(
      content,
      param("filter")
        ? search(until, prefix, param("filter"))
        : h("div", { class: "card browser" }, tree(until, prefix, "", nothing)),
    );
  }

  const askToDelete = () =>
    confirmDelete(
      signal,
      prefix,
      "Delete this folder?",
      `This deletes ${prefix} and every key below it. It cannot be undone.`,
      removeFolder(prefix),
    );
  navigation.addEventListener("query", show, { signal });
  show();
  return [
    heading(prefix.slice(parent.length) || "Key/Value", {
      parents: prefix ? trail(parent) : [],
      actions: [
        prefix &&
          ifWritable(
            signal,
            ["key", prefix],
            button("Delete folder", askToDelete, "danger"),
            linkButton("Roll back", addressOf(prefix, { rollback: true })),
          ),
        linkButton("Create", addressOf(prefix, { create: true }), "primary"),
      ],
    }),
    toolbar(prefix ? "Search keys and values in this folder" : "Search keys and values"),
    content,
  ];
}

/** @type {View} */
function key(signal, name) {
  const parent = parentOf(name);
  const title = (/** @type {Child} */ actions) => [
    heading(name.slice(parent.length), { parents: trail(parent), actions }),
    fitsInURL(name) &&
      tabs(
        [
          ["Value", addressOf(name)],
          ["History", addressOf(name, { history: true })],
        ],
        hasParam("history") ? "History" : "Value",
      ),
  ];
  if (hasParam("history")) return [title(null), keyHistory(signal, name)];
  const missing = () =>
    empty("Key not found", [
      "It may have been deleted. You can ",
      link("create a key", addressOf(parent, { create: true })),
      " in this folder.",
    ]);
  if (hasParam("edit")) {
    return [
      title(null),
      once(signal, "key:read", () => readKey(name).then((entry) => (entry ? editor(parent, entry) : missing()))),
    ];
  }

  /** @type {KVEntry | undefined} */
  let shown;
  const show = (/** @type {KVEntry | undefined} */ entry) => {
    shown = entry;
    return entry ? value(entry) : missing();
  };
  const askToDelete = () =>
    shown &&
    confirmDelete(signal, name, "Delete this key?", `This deletes ${name}. It cannot be undone.`, remove(shown));
  return [
    title(
      ifWritable(
        signal,
        ["key", name],
        button("Delete", askToDelete, "danger"),
        linkButton("Edit", addressOf(name, { edit: true }), "primary"),
      ),
    ),
    h(
      "div",
      { class: "split" },
      fitsInURL(name)
        ? live(signal, [sources.key(name)], ([entry]) => show(entry))
        : once(signal, "key:read", () => readKey(name).then(show)),
      h(
        "nav",
        { class: "card browser", "aria-label": "This folder" },
        tree(signal, parent, name, () => h("p", { class: "tree-note muted" }, "No keys")),
      ),
    ),
  ];
}

/** @param {KVEntry} entry */
function value({ Value, Flags, Session, ModifyIndex }) {
  const bytes = fromBase64(Value ?? "");
  const text = toText(bytes);
  return [
    text === null
      ? code("Binary value, as base64", Value ?? "")
      : code("Value", text, text || h("span", { class: "muted" }, "Empty")),
    facts(
      ["Size", count(bytes.length, "byte")],
      ["Modify index", ModifyIndex],
      ["Flags", JSON.stringify(Flags)],
      Session && ["Locked by session", mono(Session)],
    ),
  ];
}

/**
 * @param {AbortSignal} signal
 * @param {string} name
 * @param {string} question
 * @param {string} detail
 * @param {import("./store.js").Write} write
 */
function confirmDelete(signal, name, question, detail, { command, run }) {
  confirm(signal, question, {
    detail,
    command,
    action: "Delete",
    async submit() {
      if (!(await run())) throw new Error("Not deleted: the key has changed. Close this and look at it again.");
      toast(`Deleted ${name}`);
      navigate(addressOf(parentOf(name)));
    },
  });
}
