/** Deletes a key or a folder, after a warning of the locks that go with it. */

import { toast } from "../../components/form.js";
import { notice } from "../../components/states.js";
import { read } from "../../core/api.js";
import { h } from "../../core/dom.js";
import { count } from "../../core/format.js";
import { navigate } from "../../core/location.js";
import * as sources from "../../core/sources.js";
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
 * @param {AbortSignal} signal
 * @param {string} name
 * @param {KVEntry} [entry] Left out for a folder.
 */
export async function askToDelete(signal, name, entry) {
  const { command, run } = entry ? remove(entry) : removeFolder(name);
  const locks = entry
    ? await lockWarning(entry.Session ? [entry] : [])
    : await read(sources.lockedKeys(name)).then(lockWarning, (error) =>
        notice("warn", `Its keys could not be checked for locks: ${error.message}`),
      );
  confirmDelete(signal, `Delete this ${entry ? "key" : "folder"}?`, {
    detail: [h("p", {}, `This deletes ${name}${entry ? "" : " and every key below it"}.`), locks],
    command,
    purge: purgeKeys(name, !entry),
    async remove() {
      if (!(await run())) throw new Error("Not deleted: the key has changed. Close this and look at it again.");
    },
    done() {
      toast(`Deleted ${name}`);
      navigate(addressOf(parentOf(name)));
    },
  });
}
