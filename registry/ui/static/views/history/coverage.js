/** The note on a page of the past whose keys have no history. */

import { notice } from "../../components/states.js";
import { APIError, read } from "../../core/api.js";
import { h, replace } from "../../core/dom.js";
import { count } from "../../core/format.js";
import * as sources from "../../core/sources.js";

/** @type {(coverage: KeyCoverage, recurse: boolean) => string} */
function exclusion({ IsExcluded, ExcludedCount }, recurse) {
  if (IsExcluded) {
    return `This ${recurse ? "folder" : "key"} is in history.exclude, so the servers keep none of its past.`;
  }
  return ExcludedCount ? `The history leaves out ${count(ExcludedCount, "key")} here, because of history.exclude.` : "";
}

/**
 * It stays empty for a token that could not delete all that `name` stands for.
 * @param {string} name
 * @param {boolean} recurse
 */
export function exclusionNote(name, recurse) {
  const element = h("div", { class: "stack" });
  const show = (/** @type {string} */ text) => replace(element, text && notice("info", text));
  read(sources.keyCoverage(name, recurse)).then(
    (coverage) => show(exclusion(coverage, recurse)),
    (error) =>
      error instanceof APIError && error.isDenial
        ? show("")
        : show(`It is not known whether history.exclude applies here: ${error.message}`),
  );
  return element;
}
