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
const effectOf = ({ Current, Restored }) => (Current ? (Restored ? "restored" : "deleted") : "created again");

/** @param {Change} change */
const whyKept = ({ Key, Locked }) =>
  `${Key} stays as it is, because ${Locked ? "it belongs to the holder of a lock, now or then" : "its past value was purged"}.`;

/**
 * Every key of a rollback: some with their diff, and the rest by name.
 * @param {Change[]} changes
 * @param {Change[]} kept
 */
function overview(changes, kept) {
  const effects = [...Map.groupBy(changes, effectOf)].map(([effect, all]) => `${count(all.length, "key")} ${effect}`);
  const caption = (/** @type {Change} */ change) => `${change.Key} is ${effectOf(change)}`;
  const rest = [...kept.slice(MAX_SHOWN).map(whyKept), ...changes.slice(MAX_SHOWN).map(caption)];
  return [
    changes.length > 1 && h("p", {}, `${effects.join(", ")}.`),
    kept.length > 0 &&
      notice(
        "info",
        kept.slice(0, MAX_SHOWN).map((change) => h("p", {}, whyKept(change))),
      ),
    changes.slice(0, MAX_SHOWN).map((change) => diff(asText(change.Current), asText(change.Restored), caption(change))),
    rest.length > 0 &&
      h(
        "details",
        {},
        h("summary", {}, count(rest.length, "more key")),
        h("pre", { class: "output", tabindex: 0 }, rest.join("\n")),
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
        throw new Error("Not rolled back: a key has changed since this was shown. Close this and look again.");
      }
      toast(`Rolled back ${name}`);
      navigate(recurse ? addressOf(name) : keyAddress(name));
    },
  });
}

/** @type {View} */
export function keyHistory(signal, key) {
  return revisions(signal, {
    source: sources.revisions(`kv/${key}`, limit() + 1, "key:write"),
    permission: ["key", key],
    text: (revision) => asText(revision.KV),
    rollBack: (index) => rollBack(signal, key, index, false),
  });
}

/** @type {View} */
export function folderRollback(signal, prefix) {
  const moment = input("", { required: true });
  const hint = [
    "An index from the folder's ",
    link("timeline", addressOf(prefix, { timeline: true })),
    ", or a time such as 2026-03-01T09:00:00Z. Keys that did not exist then are deleted.",
  ];
  return form({
    fields: field("Roll back to", moment, hint),
    action: "Review",
    submit: () => rollBack(signal, prefix, moment.value.trim(), true),
    cancel: cancelTo(addressOf(prefix)),
  });
}
