/** Undoes one delete. The servers decide which keys return. */

import { confirm, dialog, toast } from "../../components/form.js";
import { button } from "../../components/page.js";
import { notice } from "../../components/states.js";
import { request } from "../../core/api.js";
import { h } from "../../core/dom.js";
import { count } from "../../core/format.js";
import { lictor, orCurl } from "../../core/shell.js";
import { keyList } from "./key-list.js";

/** @type {Record<string, string>} Why a key stays deleted. */
const LOST = {
  "deleted-again": "it was written and deleted again",
  excluded: "it is in history.exclude",
  dropped: "its value is no longer in the history",
  purged: "its value was purged",
};

/**
 * The keys that do not return.
 * @param {Undelete} undelete
 */
function leftAlone({ Skipped, Denied, Incomplete, OtherParts }) {
  const { lost = [], existing = [] } = Object.groupBy(Skipped, ({ Reason }) => (Reason in LOST ? "lost" : "existing"));
  return [
    OtherParts.length > 0 &&
      notice("warn", `The deletes at these indexes may be other parts of this one: ${OtherParts.join(", ")}.`),
    (lost.length > 0 || Denied > 0 || Incomplete) &&
      notice(
        "warn",
        keyList(
          `${count(lost.length, "key")} cannot be brought back:`,
          lost.map(({ Key, Reason }) => `${Key}: ${LOST[Reason]}`),
        ),
        Denied > 0 && h("p", {}, `Your token may not write ${count(Denied, "other key")} of this delete.`),
        Incomplete && h("p", {}, "The delete may have removed other keys, of which the history has no record."),
      ),
    keyList(
      `It leaves ${count(existing.length, "key")} written since the delete:`,
      existing.map(({ Key }) => Key),
    ),
  ];
}

/**
 * @param {AbortSignal} signal
 * @param {string} title
 * @param {Undelete} undelete
 */
function report(signal, title, undelete) {
  dialog(signal, title, (close) =>
    h("div", { class: "form" }, leftAlone(undelete), h("div", { class: "cluster" }, button("Close", close))),
  );
}

/**
 * Show what the delete at `index` removed below `prefix`, and bring that back if the user confirms.
 * @param {AbortSignal} signal
 * @param {string} prefix
 * @param {number} index
 */
export async function askToUndelete(signal, prefix, index) {
  const [path, query] = [`lictor/undelete/kv/${prefix}`, { recurse: true, "deleted-at": index }];
  /** @type {Undelete} */
  const plan = await request("GET", path, { query });
  if (!plan.Restored.length) return report(signal, "Nothing to restore", plan);
  const command = prefix ? lictor("kv undelete", { index, recurse: true }, prefix) : lictor("kv undelete", { index });
  confirm(signal, `Restore ${count(plan.Restored.length, "key")}?`, {
    detail: [
      leftAlone(plan),
      keyList("These return with their values and flags, without locks. No other key changes.", plan.Restored),
    ],
    command: orCurl(command, "PUT", path, query),
    action: "Restore",
    danger: false,
    async submit() {
      /** @type {Undelete} */
      const done = await request("PUT", path, { query });
      const title = `Restored ${count(done.Restored.length, "key")}`;
      if (done.Restored.length < plan.Restored.length) report(signal, `${title} of ${plan.Restored.length}`, done);
      else toast(title);
    },
  });
}
