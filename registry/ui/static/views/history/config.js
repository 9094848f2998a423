/** The history of a config entry, and its rollback. */

import { diff } from "../../components/diff.js";
import { confirm, toast } from "../../components/form.js";
import { ifWritable } from "../../components/live.js";
import { button } from "../../components/page.js";
import { read, request } from "../../core/api.js";
import { navigate, to } from "../../core/location.js";
import { lictor } from "../../core/shell.js";
import * as sources from "../../core/sources.js";
import { asText, entryHeading, permissionFor } from "../config.js";
import { planOf, report } from "../intentions/plan.js";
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
  const plan = kind === "service-intentions" && (await planOf(past ?? { Kind: kind, Name: name }));
  confirm(signal, `Roll back ${name} to index ${index}?`, {
    detail: [
      plan && report(plan),
      diff(now, then, past ? "− stored now, + restored" : "It did not exist then, and is deleted"),
    ],
    command: lictor("config rollback", { kind, name, to: index, "modify-index": current?.ModifyIndex }),
    action: "Roll back",
    async submit() {
      const query = { to: index, cas: current?.ModifyIndex ?? 0 };
      if (!(await request("PUT", `lictor/rollback/config/${kind}/${name}`, { query })))
        throw new Error("Not rolled back: the entry has changed since this was shown. Close this and look again.");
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
