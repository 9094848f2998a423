/** The history of a key, and the rollback of a key or a folder. */

import { diff } from "../../components/diff.js";
import { cancelTo, confirm, field, form, input, toast } from "../../components/form.js";
import { parseExact, request, send } from "../../core/api.js";
import { fromBase64, toText } from "../../core/bytes.js";
import { count } from "../../core/format.js";
import { navigate } from "../../core/location.js";
import { lictor } from "../../core/shell.js";
import * as sources from "../../core/sources.js";
import { addressOf, isFolder } from "../kv/store.js";
import { limit, revisions } from "./revisions.js";

const MAX_SHOWN = 20;

/** @param {KVEntry | null | undefined} entry */
function asText(entry) {
  if (!entry) return null;
  const value = toText(fromBase64(entry.Value ?? "")) ?? `(binary, as base64) ${entry.Value}`;
  return entry.Flags ? `(flags ${JSON.stringify(entry.Flags)})\n${value}` : value;
}

/** @param {RollbackPlan["Changes"][number]} change */
function difference({ Key, Current, Restored, Purged }) {
  if (Purged) return `${Key} stays as it is, because its past value was purged.`;
  const effect = Current ? (Restored ? "restored" : "deleted") : "created again";
  return diff(asText(Current), asText(Restored), `${Key} is ${effect}`);
}

/**
 * Show how a key or folder differs from its past, and restore that if the user confirms.
 * @param {AbortSignal} signal
 * @param {string} name
 * @param {string | number} moment An index or a time.
 */
async function rollBack(signal, name, moment) {
  const [path, recurse] = [`lictor/rollback/kv/${name}`, isFolder(name)];
  const { text, index } = await send("GET", path, { query: { to: moment, recurse } });
  /** @type {RollbackPlan} */
  const { To, Changes } = parseExact(text);
  if (!Changes?.length) throw new Error(`Nothing differs from index ${To}.`);
  confirm(signal, `Roll back ${count(Changes.length, "key")} to index ${To}?`, {
    detail: [
      Changes.slice(0, MAX_SHOWN).map(difference),
      Changes.length > MAX_SHOWN && `And ${count(Changes.length - MAX_SHOWN, "more key")}.`,
    ],
    command: lictor("kv rollback", { to: To, "modify-index": index, recurse }, name),
    action: "Roll back",
    async submit() {
      if (!(await request("PUT", path, { query: { to: To, cas: index, recurse } }))) {
        throw new Error("Not rolled back: a key has changed since this was shown. Close this and look again.");
      }
      toast(`Rolled back ${name}`);
      navigate(addressOf(name));
    },
  });
}

/** @type {View} */
export function keyHistory(signal, key) {
  return revisions(signal, {
    source: sources.revisions(`kv/${key}`, limit() + 1, "key:read"),
    permission: ["key", key],
    text: (revision) => asText(revision.KV),
    rollBack: (index) => rollBack(signal, key, index),
  });
}

/** @type {View} */
export function folderRollback(signal, prefix) {
  const moment = input("", { required: true });
  const hint =
    "An index from a key's history, or a time such as 2026-03-01T09:00:00Z. Keys that did not exist then are deleted.";
  return form({
    fields: field("Roll back to", moment, hint),
    action: "Review",
    submit: () => rollBack(signal, prefix, moment.value.trim()),
    cancel: cancelTo(addressOf(prefix)),
  });
}
