/** Deletes a key or a folder, after a warning of its locks and of what could not be brought back. */

import { dialog, toast } from "../../components/form.js";
import { button } from "../../components/page.js";
import { notice } from "../../components/states.js";
import { APIError, read } from "../../core/api.js";
import { h } from "../../core/dom.js";
import { count } from "../../core/format.js";
import { navigate } from "../../core/location.js";
import * as sources from "../../core/sources.js";
import { keyList } from "../history/key-list.js";
import { confirmDelete, purgeKeys } from "../history/purge.js";
import { holderOf } from "../sessions.js";
import { addressOf, parentOf, remove, removeFolder } from "./store.js";

const MAX_LOCKS = 5;

/** @param {KVEntry[]} locked */
async function lockWarning(locked) {
  const line = async (/** @type {KVEntry} */ { Key, Session = "" }) => {
    const [session] = await read(sources.session(Session));
    return h("p", {}, h("strong", {}, Key), ` is locked by ${session ? holderOf(session) : "a session"}.`);
  };
  return (
    locked.length > 0 &&
    notice(
      "warn",
      await Promise.all(locked.slice(0, MAX_LOCKS).map(line)),
      locked.length > MAX_LOCKS && h("p", {}, `And ${count(locked.length - MAX_LOCKS, "more locked key")}.`),
      h(
        "p",
        {},
        "A delete frees a lock at once, without its lock delay: another client can take it while the holder still runs.",
      ),
    )
  );
}

/**
 * Which keys could not be brought back; nothing if all could.
 * @param {KeyCoverage} coverage
 */
function losses({ Count, ExcludedCount, ExcludedKeys, MayOverflow }) {
  const title = `${count(ExcludedCount, "key")} cannot be brought back, because of history.exclude:`;
  const others = Count - ExcludedCount;
  return (
    (ExcludedCount > 0 || MayOverflow) && [
      notice(
        "warn",
        keyList(title, ExcludedKeys, ExcludedCount),
        MayOverflow && h("p", {}, "This is more than the history is sure to keep, so some keys may be lost for good."),
      ),
      others > 0 && !MayOverflow && h("p", {}, `The history keeps ${count(others, "other key")}, for a restore.`),
    ]
  );
}

/**
 * The keys that exist, and what the history would keep of them; or why that is not known.
 * @param {string} name
 * @param {boolean} recurse
 * @returns {Promise<KeyCoverage | Error>}
 */
const inspect = (name, recurse) => read(sources.keyCoverage(name, recurse)).catch((error) => error);

/** @param {KeyCoverage | Error} found */
const isGone = (found) => !(found instanceof Error) && found.Count === 0;

/**
 * @param {AbortSignal} signal
 * @param {string} name
 * @param {KVEntry} [entry] Left out for a folder.
 */
export async function askToDelete(signal, name, entry) {
  const { command, run } = entry ? remove(entry) : removeFolder(name);
  const absent = entry ? `The key ${name} does not exist.` : `No key begins with ${name}.`;
  const found = await inspect(name, !entry);
  /** @type {(title: string, text: string) => void} */
  const decline = (title, text) =>
    dialog(signal, title, (close) =>
      h("div", { class: "form" }, h("p", {}, text), h("div", { class: "cluster" }, button("Close", close))),
    );
  if (isGone(found)) return decline("Nothing to delete", absent);
  if (found instanceof APIError && found.isDenial)
    return decline("Access denied", `Your token may not delete ${entry ? name : `every key in ${name}`}.`);
  const locks = entry
    ? await lockWarning(entry.Session ? [entry] : [])
    : await read(sources.lockedKeys(name)).then(lockWarning, (error) =>
        notice("warn", `Its keys could not be checked for locks: ${error.message}`),
      );
  const keys = found instanceof Error ? "every key" : count(found.Count, "key");
  confirmDelete(signal, `Delete this ${entry ? "key" : "folder"}?`, {
    detail: [h("p", {}, entry ? `This deletes ${name}.` : `This deletes ${keys} in ${name}.`), locks],
    undo:
      found instanceof Error
        ? notice("warn", `It is not known what could be brought back: ${found.message}`)
        : losses(found),
    command,
    purge: purgeKeys(name, !entry),
    async remove() {
      const now = await inspect(name, !entry);
      // the API reports the delete of a missing key as a success
      if (isGone(now)) throw new Error(`Nothing to delete any more. ${absent}`);
      if (!(now instanceof Error || found instanceof Error) && now.Count > found.Count)
        throw new Error(`Not deleted: the folder now has ${count(now.Count, "key")}. Close this and look at it again.`);
      if (!(await run())) throw new Error("Not deleted: the key has changed. Close this and look at it again.");
    },
    done() {
      toast(`Deleted ${name}`);
      navigate(addressOf(parentOf(name)));
    },
  });
}
