/** What a delete leaves in the history, and the purge that erases it. */

import { checkbox, confirm, option, toast } from "../../components/form.js";
import { read, request } from "../../core/api.js";
import { h } from "../../core/dom.js";
import { lictor, orCurl } from "../../core/shell.js";
import * as sources from "../../core/sources.js";

const STAYS = "It stays in the history, and so in new snapshots. It can be read there, and restored.";
const NO_HISTORY = "The history is off, so this cannot be undone.";
const SNAPSHOTS = "Snapshots that were saved earlier keep it, so also replace a secret that has leaked.";

/** @typedef {{command: string, run: () => Promise<unknown>}} Purge */

/** @type {(command: string, path: string, query?: Query) => Purge} */
const purge = (command, path, query) => ({
  command: orCurl(command, "DELETE", path, query),
  run: () => request("DELETE", path, { query }),
});

/** @type {(name: string, recurse: boolean) => Purge} */
export const purgeKeys = (name, recurse) =>
  purge(lictor("kv purge", { recurse }, name), `lictor/history/kv/${name}`, { recurse });

/** @type {(kind: string, name: string) => Purge} */
export const purgeEntry = (kind, name) =>
  purge(lictor("config purge", { kind, name }), `lictor/history/config/${kind}/${name}`);

/**
 * Ask before a delete, and offer to purge as well.
 * @param {AbortSignal} signal
 * @param {string} title
 * @param {object} change
 * @param {Child} change.detail
 * @param {string} change.command
 * @param {string} [change.action] The text of its button.
 * @param {Child} [change.undo] What the history keeps, if that is not everything.
 * @param {() => Promise<void>} change.remove
 * @param {Purge} change.purge
 * @param {() => void} change.done
 */
export async function confirmDelete(signal, title, { detail, command, action = "Delete", undo, remove, purge, done }) {
  const { Enabled } = await read(sources.historyStatus);
  const erase = checkbox(false);
  const kept = h("div", { class: "stack" }, Enabled ? undo || h("p", {}, STAYS) : h("p", {}, NO_HISTORY));
  erase.onchange = () => kept.toggleAttribute("hidden", erase.checked);
  let removed = false;
  confirm(signal, title, {
    detail: [
      detail,
      kept,
      option("Also purge it from this datacenter's history and disks. That cannot be undone.", erase),
      h("p", { class: "hint" }, SNAPSHOTS),
    ],
    command: () => (erase.checked ? `${command} && ${purge.command}` : command),
    action,
    async submit() {
      if (!removed) await remove();
      removed = true;
      try {
        if (erase.checked) await purge.run();
      } catch (error) {
        throw new Error(`Deleted, but not purged: ${/** @type {Error} */ (error).message}`);
      }
      done();
    },
  });
}

/**
 * @param {AbortSignal} signal
 * @param {string} name
 * @param {Purge} purge
 */
export function confirmPurge(signal, name, { command, run }) {
  confirm(signal, "Purge the history?", {
    detail: [
      h(
        "p",
        {},
        `This erases the past of ${name} on this datacenter's servers, and cannot be undone. What is stored now stays.`,
      ),
      h("p", { class: "hint" }, SNAPSHOTS),
    ],
    command,
    action: "Purge",
    async submit() {
      await run();
      toast(`Purged the history of ${name}`);
    },
  });
}
