/** The history of a config entry, and its rollback. */

import { diff } from "../../components/diff.js";
import { toast } from "../../components/form.js";
import { ifWritable } from "../../components/live.js";
import { button } from "../../components/page.js";
import { confirmReviewed } from "../../components/remarks.js";
import { read, request } from "../../core/api.js";
import { navigate, to } from "../../core/location.js";
import { lictor } from "../../core/shell.js";
import * as sources from "../../core/sources.js";
import { asText, entryHeading, permissionFor } from "../config.js";
import { changedCalls, consentFlag, dryRun } from "../dry-run.js";
import { confirmPurge, purgeEntry } from "./purge.js";
import { limit, revisions } from "./revisions.js";

/**
 * @param {AbortSignal} signal
 * @param {string} kind
 * @param {string} name
 * @param {number} index
 */
async function rollBack(signal, kind, name, index) {
  const source = sources.configEntry(kind, name);
  const [current, past] = await Promise.all([read(source), read({ ...source, query: { at: index } })]);
  const [now, then] = [current && asText(current), past && asText(past)];
  if (now === then) throw new Error(`Nothing differs from index ${index}.`);
  if (/"(PrivateKey|JWKS)": "<hidden>"/.test(then ?? ""))
    throw new Error("That revision has a private key, which needs acl:write to restore.");
  const found = await dryRun(kind, name, past);
  const flags = { kind, name, to: index, "modify-index": current?.ModifyIndex, ...consentFlag(found) };
  confirmReviewed(signal, found.Remarks, {
    title: `Roll back ${name} to index ${index}?`,
    danger: true,
    detail: [
      changedCalls(found),
      diff(now, then, past ? "− stored now, + restored" : "It did not exist then, and is deleted"),
    ],
    command: lictor("config rollback", flags),
    action: "Roll back",
    async submit() {
      const query = { to: index, cas: current?.ModifyIndex ?? 0 };
      if (!(await request("PUT", `lictor/rollback/config/${kind}/${name}`, { query }))) {
        const stored = await read(source); // an earlier attempt may have been applied although it failed
        if ((stored && asText(stored)) !== then) {
          throw new Error("Not rolled back: the entry has changed since this was shown. Close this and look again.");
        }
      }
      toast(`Rolled back ${kind} ${name}`);
      navigate(to(["config", kind, name]));
    },
  });
}

/** @type {View} */
export function configHistory(signal, kind, name) {
  return [
    entryHeading(
      kind,
      name,
      "History",
      ifWritable(
        signal,
        permissionFor(kind, name),
        button("Purge history", () => confirmPurge(signal, `${kind} ${name}`, purgeEntry(kind, name)), "danger"),
      ),
    ),
    revisions(signal, {
      source: sources.revisions(`config/${kind}/${name}`, limit() + 1, "service:read"),
      permission: permissionFor(kind, name),
      text: ({ Entry }) => (Entry ? asText(Entry) : null),
      rollBack: (index) => rollBack(signal, kind, name, index),
    }),
  ];
}
