/**
 * Saves or deletes an intention, after showing its dry run.
 *
 * The destination's `service-intentions` entry is written with check-and-set, so what is saved is
 * exactly what was reviewed.
 */

import { toast } from "../../components/form.js";
import { confirmReviewed } from "../../components/remarks.js";
import { read } from "../../core/api.js";
import { sameName } from "../../core/format.js";
import { navigate, to } from "../../core/location.js";
import { lictor } from "../../core/shell.js";
import * as sources from "../../core/sources.js";
import { deleteEntry, writeCommand, writeEntry } from "../config.js";
import { changedCalls, dryRun } from "../dry-run.js";
import { addressOf } from "./list.js";

const KIND = "service-intentions";

/**
 * The entry with the intentions to `destination`; a new, empty one if there is none.
 * @param {string} destination
 * @returns {Promise<ConfigEntry>}
 */
export async function readEntry(destination) {
  return (await read(sources.configEntry(KIND, destination))) ?? { Kind: KIND, Name: destination };
}

/**
 * @param {ConfigEntry} entry
 * @param {string} name
 */
export const sourceOf = (entry, name) =>
  entry.Sources?.find((each) => sameName(each.Name, name) && !each.Peer && (each.Namespace ?? "default") === "default");

/**
 * `entry` with the source `name` replaced, added, or else removed.
 * @param {ConfigEntry} entry
 * @param {string} name
 * @param {IntentionSource} [source]
 */
function drafted(entry, name, source) {
  const old = sourceOf(entry, name);
  const all = old
    ? (entry.Sources ?? []).map((each) => (each === old ? source : each))
    : [...(entry.Sources ?? []), source];
  return { ...entry, Sources: all.filter((each) => each !== undefined) };
}

/**
 * @param {ConfigEntry} entry
 * @param {IntentionSource} source
 */
export function saveCommand(entry, source) {
  if (source.Permissions) return writeCommand(drafted(entry, source.Name, source), entry.ModifyIndex ?? 0);
  const flags = {
    [source.Action ?? "allow"]: true,
    replace: Boolean(sourceOf(entry, source.Name)),
    description: source.Description || undefined,
    meta: Object.entries(source.LegacyMeta ?? {}).map((pair) => pair.join("=")),
  };
  return lictor("intention create", flags, source.Name, entry.Name);
}

/**
 * Show the dry run, and make the change if the user confirms it.
 * @param {AbortSignal} signal
 * @param {ConfigEntry} entry
 * @param {string} name Of the source.
 * @param {IntentionSource} [source] Left out to delete the intention.
 */
export async function review(signal, entry, name, source) {
  const draft = drafted(entry, name, source);
  const found = await dryRun(KIND, entry.Name, draft.Sources.length ? draft : null);
  const verb = source ? "Save" : "Delete";
  confirmReviewed(signal, found.Remarks, {
    title: `${verb} ${name} → ${entry.Name}?`,
    detail: changedCalls(found),
    command: source ? saveCommand(entry, source) : lictor("intention delete", {}, name, entry.Name),
    action: verb,
    danger: !source,
    async submit() {
      const done = await (draft.Sources.length ? writeEntry(draft, entry.ModifyIndex ?? 0) : deleteEntry(entry));
      if (!done)
        throw new Error(
          "Nothing was changed: the intentions of this destination have changed since this was shown. Cancel, and review again.",
        );
      toast(`${verb}d ${name} → ${entry.Name}`);
      navigate(source ? addressOf(name, entry.Name) : to(["intentions"]), { replace: true });
    },
  });
}
