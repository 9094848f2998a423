/** Shows the remarks of a dry run. The agent decides what they are; the UI has no rules of its own. */

import { h } from "../core/dom.js";
import { sentence } from "./badges.js";
import { confirm } from "./form.js";
import { notice } from "./states.js";

/** @type {Record<Remark["Level"], Tone>} The gravest first. */
const TONES = { refusal: "bad", objection: "bad", warning: "warn", note: "info" };

/** @type {(remarks: Remark[], level: Remark["Level"]) => boolean} */
export const has = (remarks, level) => remarks.some((each) => each.Level === level);

/** @param {Remark[]} remarks */
export function remarkList(remarks) {
  return Object.entries(TONES).flatMap(([level, tone]) =>
    remarks
      .filter((each) => each.Level === level)
      .map((each) => h("div", { "data-level": level }, notice(tone, sentence(each.Text)))),
  );
}

/**
 * Make a write whose dry run gave `remarks`: at once if there are none, after a question if there
 * are some, and never after a refusal. Returns what the calling form shows.
 * @param {AbortSignal} signal
 * @param {Remark[]} remarks
 * @param {{title: string, action: string, command: string, detail?: Child, submit: () => Promise<Child | void>}} write
 */
export async function guarded(signal, remarks, { title, action, command, detail, submit }) {
  if (has(remarks, "refusal")) return remarkList(remarks.filter((each) => each.Level === "refusal"));
  if (!remarks.length) return submit();
  const danger = has(remarks, "objection");
  return confirm(signal, title, {
    detail: [remarkList(remarks), detail],
    action: danger ? `${action} anyway` : action,
    danger,
    command,
    submit,
  });
}
