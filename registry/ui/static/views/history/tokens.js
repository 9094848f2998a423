/** Names the token that made a change by its description. Another token's description needs `acl:read`. */

import { mono } from "../../components/badges.js";
import { views } from "../../components/live.js";
import { APIError, read } from "../../core/api.js";
import { h } from "../../core/dom.js";
import { truncate } from "../../core/format.js";
import { identity } from "../../core/identity.js";
import { navigation, to } from "../../core/location.js";
import { session } from "../../core/session.js";
import * as sources from "../../core/sources.js";

/** @type {Map<string, () => Child>} By accessor, for this page. */
const names = new Map();
navigation.addEventListener("navigate", () => names.clear());
session.addEventListener("change", () => names.clear());

/** @type {(accessor: string, description?: string) => Child} */
const label = (accessor, description) =>
  description ? truncate(description, 60) : mono(`${accessor.slice(0, 8)}…${accessor.slice(-4)}`);

/** @type {(accessor: string, description?: string) => Child} */
export const tokenLink = (accessor, description) =>
  accessor && h("a", { href: to(["acls", "tokens", accessor]), title: accessor }, label(accessor, description));

/**
 * The last description of a deleted token, which the audit log has; empty if the user may not read that.
 * @param {string} accessor
 */
async function lastDescription(accessor) {
  const search = sources.audit({ object: `acl-tokens/${accessor}`, outcome: "changed", limit: 20 });
  const records = await read({ ...search, fallback: [] });
  return records.map((record) => record.FormerDescriptions?.[accessor]).findLast(Boolean) ?? "";
}

/** @param {string} accessor */
async function lookUp(accessor) {
  try {
    const { Description } = await read(sources.token(accessor));
    names.set(accessor, () => tokenLink(accessor, Description));
  } catch (error) {
    if (!(error instanceof APIError)) throw error;
    if (error.code !== "acl-not-found" || error.isTokenMissing) return; // the accessor stays in its place
    const description = await lastDescription(accessor);
    names.set(accessor, () => [h("span", { title: accessor }, label(accessor, description)), " (deleted)"]);
  }
  views.dispatchEvent(new Event("redraw"));
}

/**
 * For a `live` element, which is drawn again when the description has arrived.
 * @param {string} accessor
 */
export function tokenName(accessor) {
  if (!accessor) return null;
  const { current } = identity;
  if (current.kind === "token" && current.token.AccessorID === accessor) {
    return [label(accessor, current.token.Description), " (yours)"];
  }
  if (!names.has(accessor)) {
    names.set(accessor, () => h("span", { title: `${accessor}: its description needs acl:read` }, label(accessor)));
    lookUp(accessor);
  }
  return names.get(accessor)?.();
}
