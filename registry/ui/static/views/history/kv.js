/** The history of a key, and the rollback of a key or a folder. */

import { diff } from "../../components/diff.js";
import { cancelTo, confirm, field, form, input, toast } from "../../components/form.js";
import { link } from "../../components/page.js";
import { notice } from "../../components/states.js";
import { parseExact, request, send } from "../../core/api.js";
import { fromBase64, toText } from "../../core/bytes.js";
import { h } from "../../core/dom.js";
import { count } from "../../core/format.js";
import { navigate } from "../../core/location.js";
import { lictor, orCurl } from "../../core/shell.js";
import * as sources from "../../core/sources.js";
import { addressOf, keyAddress } from "../kv/store.js";
import { exclusionNote } from "./coverage.js";
import { keyList } from "./key-list.js";
import { limit, revisions } from "./revisions.js";

const MAX_SHOWN = 20;

/** @param {KVEntry | null | undefined} entry */
function asText(entry) {
  if (!entry) return null;
  const value = toText(fromBase64(entry.Value ?? "")) ?? `(binary, as base64) ${entry.Value}`;
  return entry.Flags ? `(flags ${JSON.stringify(entry.Flags)})\n${value}` : value;
}

/** @typedef {RollbackPlan["Changes"][number]} Change */

/** @param {Change} change */
const effectOf = ({ Current, Restored }) => (Current ? (Restored ? "overwritten" : "deleted") : "created again");

/**
 * Only before format 14 does a former lock count.
 * @param {Change} change
 */
function whyKept({ Key, Current, Restored, Locked }) {
  const lock = Current?.Session ? "it is locked by a session" : Restored?.Session && "it was locked at that index";
  const reason = Locked ? lock || "it belongs to a semaphore" : "its past value was purged";
  return `${Key} stays as it is, because ${reason}.`;
}

/**
 * Every key of a rollback by name, those that it deletes or overwrites first; then some diffs.
 * @param {Change[]} changes
 * @param {Change[]} kept
 */
function overview(changes, kept) {
  const { deleted = [], overwritten = [], "created again": created = [] } = Object.groupBy(changes, effectOf);
  const names = (/** @type {Change[]} */ some, /** @type {string} */ verb) =>
    keyList(
      `It ${verb} ${count(some.length, "key")}:`,
      some.map((change) => change.Key),
    );
  const shown = [...deleted, ...overwritten, ...created].slice(0, MAX_SHOWN);
  return [
    deleted.length + overwritten.length > 0 &&
      notice("warn", h("div", { class: "stack" }, names(deleted, "deletes"), names(overwritten, "overwrites"))),
    names(created, "brings back"),
    kept.length > 0 && notice("info", keyList(`It leaves ${count(kept.length, "key")}:`, kept.map(whyKept))),
    changes.length > shown.length && h("p", { class: "muted" }, `The values of the first ${shown.length}:`),
    shown.map((change) =>
      diff(asText(change.Current), asText(change.Restored), `${change.Key} is ${effectOf(change)}`),
    ),
  ];
}

/**
 * Show how a key or folder differs from its past, and restore that if the user confirms.
 * @param {AbortSignal} signal
 * @param {string} name
 * @param {string | number} moment An index or a time.
 * @param {boolean} recurse
 */
export async function rollBack(signal, name, moment, recurse) {
  const path = `lictor/rollback/kv/${name}`;
  const { text, index } = await send("GET", path, { query: { to: moment, recurse } });
  /** @type {RollbackPlan} */
  const { To, Changes } = parseExact(text);
  const { changes = [], kept = [] } = Object.groupBy(Changes ?? [], (each) =>
    each.Purged || each.Locked ? "kept" : "changes",
  );
  if (!changes.length)
    throw new Error(kept.slice(0, MAX_SHOWN).map(whyKept).join(" ") || `Nothing differs from index ${To}.`);
  const query = { to: To, cas: index, recurse };
  confirm(signal, `Roll back ${count(changes.length, "key")} to index ${To}?`, {
    detail: overview(changes, kept),
    command: orCurl(lictor("kv rollback", { to: To, "modify-index": index, recurse }, name), "PUT", path, query),
    action: "Roll back",
    async submit() {
      if (!(await request("PUT", path, { query }))) {
        // An earlier attempt may have been applied although it failed.
        /** @type {RollbackPlan} */
        const rest = await request("GET", path, { query: { to: To, recurse } });
        if (rest.Changes?.some((each) => !each.Purged && !each.Locked)) {
          throw new Error("Not rolled back: a key has changed since this was shown. Close this and look again.");
        }
      }
      toast(`Rolled back ${name}`);
      navigate(recurse ? addressOf(name) : keyAddress(name));
    },
  });
}

/** @type {View} */
export function keyHistory(signal, key) {
  const list = revisions(signal, {
    source: sources.revisions(`kv/${key}`, limit() + 1, "key:write"),
    permission: ["key", key],
    text: (revision) => asText(revision.KV),
    rollBack: (index) => rollBack(signal, key, index, false),
  });
  return [exclusionNote(key, false), list];
}

/** @type {View} */
export function folderRollback(signal, prefix) {
  const moment = input("", { required: true });
  const hint = [
    "An index from the folder's ",
    link("timeline", addressOf(prefix, { timeline: true })),
    ", or a time such as 2026-03-01T09:00:00Z. Newer keys are deleted, and newer values overwritten. To undo only a delete, see the ",
    link("deleted keys", addressOf(prefix, { deleted: true })),
    ".",
  ];
  return form({
    fields: field("Roll back to", moment, hint),
    action: "Review",
    submit: () => rollBack(signal, prefix, moment.value.trim(), true),
    cancel: cancelTo(addressOf(prefix)),
  });
}
