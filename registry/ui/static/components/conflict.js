/** What an editor shows when its check-and-set fails. */

import { diff } from "./diff.js";
import { separateAction } from "./form.js";
import { notice } from "./states.js";

/**
 * Saving again meets the same conflict. Only the button here calls `overwrite`.
 * @param {string | null} theirs What is stored now; null if it was deleted.
 * @param {string} ours
 * @param {() => Promise<Child | void>} overwrite Writes the form's content, if `theirs` is still what is stored.
 * @param {Child} [comparison] In place of the diff.
 */
export function conflict(theirs, ours, overwrite, comparison = diff(theirs, ours, "− stored now, + yours")) {
  if (theirs === null) {
    return [
      notice("bad", "Not saved: it was deleted while you were editing."),
      separateAction("Create it again", overwrite),
    ];
  }
  return [
    notice("bad", "Not saved: another version is stored. Merge it into yours, or replace it."),
    comparison,
    separateAction("Replace the stored version", overwrite),
  ];
}
