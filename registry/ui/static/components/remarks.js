/** Shows the remarks of a dry run. The agent decides what they are; the UI has no rules of its own. */

import { h } from "../core/dom.js";
import { sentence } from "./badges.js";
import { confirm, dialog, option } from "./form.js";
import { button } from "./page.js";
import { notice } from "./states.js";

/** @type {Record<Remark["Level"], Tone>} The gravest first. */
const TONES = { refusal: "bad", objection: "bad", warning: "warn", note: "info" };
const LABELS = { refusal: "Refused", objection: "Danger", warning: "Warning", note: "Note" };

/** @type {(remarks: Remark[], level: Remark["Level"]) => boolean} */
export const has = (remarks, level) => remarks.some((each) => each.Level === level);

/**
 * The refusals, or else all remarks. An objection comes with a box that the form needs ticked.
 * @param {Remark[]} remarks
 */
export function remarkList(remarks) {
  const isRefused = has(remarks, "refusal");
  const notices = Object.entries(isRefused ? { refusal: TONES.refusal } : TONES).flatMap(([level, tone]) =>
    remarks
      .filter((each) => each.Level === level)
      .map((each) =>
        notice(
          tone,
          h("strong", {}, `${LABELS[each.Level]}: `),
          h("span", { "data-level": level }, sentence(each.Text)),
        ),
      ),
  );
  const consent = h("input", { type: "checkbox", required: true });
  return [notices, !isRefused && has(remarks, "objection") && option("I accept this consequence", consent)];
}

/** @param {Remark[]} remarks */
const isRisky = (remarks) => has(remarks, "objection") || has(remarks, "warning");

/**
 * The text of the button that makes a write.
 * @param {string} verb
 * @param {Remark[]} remarks
 */
export const actionFor = (verb, remarks) => (isRisky(remarks) ? `${verb} anyway` : verb);

/**
 * Show in a dialog why a write is not offered.
 * @param {AbortSignal} signal
 * @param {Remark[]} remarks
 */
export function showRefusal(signal, remarks) {
  dialog(signal, "This change cannot be made", (close) =>
    h("div", { class: "form" }, remarkList(remarks), h("div", { class: "cluster" }, button("Close", close))),
  );
}

/**
 * @typedef {object} Write
 * @property {string} title
 * @property {string} action The verb on the button.
 * @property {string} command
 * @property {() => Promise<Child | void>} submit
 * @property {Child} [detail]
 * @property {boolean} [danger]
 */

/**
 * Ask before a write whose dry run gave `remarks`, or show its refusal.
 * @param {AbortSignal} signal
 * @param {Remark[]} remarks
 * @param {Write} write
 */
export function confirmReviewed(signal, remarks, { title, action, command, detail, submit, danger }) {
  if (has(remarks, "refusal")) return showRefusal(signal, remarks);
  confirm(signal, title, {
    detail: [remarkList(remarks), detail],
    action: actionFor(action, remarks),
    danger: danger || isRisky(remarks),
    command,
    submit,
  });
}

/**
 * Make a form's write: at once if its dry run gave no `remarks`, after a question if it gave some, and
 * never after a refusal. Returns what the form shows.
 * @param {AbortSignal} signal
 * @param {Remark[]} remarks
 * @param {Write} write
 */
export async function guarded(signal, remarks, write) {
  if (has(remarks, "refusal")) return remarkList(remarks);
  return remarks.length ? confirmReviewed(signal, remarks, write) : write.submit();
}
