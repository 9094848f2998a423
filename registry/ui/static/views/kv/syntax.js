/** Finds out whether an edit makes valid JSON or YAML invalid. */

import { APIError, request } from "../../core/api.js";

/**
 * Why `text` is not JSON; empty if it is.
 * @param {string} text
 */
function jsonError(text) {
  try {
    JSON.parse(text.replace(/^\uFEFF/, ""));
    return "";
  } catch (error) {
    // Some browsers quote the text around the error, which may be part of a private key.
    return String(/** @type {Error} */ (error).message).replace(/, (\.\.\.)?".*/s, "");
  }
}

/**
 * A function that returns the warning for a draft of the value `stored`; empty for none.
 * Most text is valid YAML, so a value counts as that only by its key's name or by its structure.
 * @param {string} key
 * @param {string | null} stored Null for a new key, which its name alone gives a format.
 * @returns {(draft: string) => Promise<string>}
 */
export function syntaxCheck(key, stored) {
  const [namedJSON, namedYAML] = [/\.json$/i.test(key), /\.ya?ml$/i.test(key)];
  /** @type {(format: string, error: string) => string} */
  const warning = (format, error) =>
    error && `This is not valid ${format}: ${error}.${stored === null ? "" : " The stored value is valid."}`;
  const isJSON =
    stored === null ? namedJSON : !namedYAML && (namedJSON || /^\s*[[{]/.test(stored)) && !jsonError(stored);
  if (isJSON) return async (draft) => warning("JSON", jsonError(draft));
  if (!namedYAML && !/(:|^\s*-)(\s|$)/m.test(stored ?? "")) return async () => "";

  /** @type {(text: string) => Promise<{Error: string, Structured: boolean}>} */
  const parse = (text) => request("POST", `lictor/kv/yaml/${key}`, { body: new TextEncoder().encode(text) });
  /** @type {boolean | undefined} */
  let isYAML = stored === null ? true : undefined;
  return async (draft) => {
    try {
      isYAML ??= await parse(stored ?? "").then((found) => found.Structured || (namedYAML && !found.Error));
      return isYAML ? warning("YAML", (await parse(draft)).Error) : "";
    } catch (error) {
      if (!(error instanceof APIError)) throw error;
      return error.status === 403 ? "" : `The syntax could not be checked: ${error.message}`; // nor may it save
    }
  };
}
