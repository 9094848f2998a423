/** Names the token that made a change by its description. Another token's description needs `acl:read`. */

import { mono } from "../../components/badges.js";
import { views } from "../../components/live.js";
import { read } from "../../core/api.js";
import { h } from "../../core/dom.js";
import { truncate } from "../../core/format.js";
import { navigation, to } from "../../core/location.js";
import * as sources from "../../core/sources.js";

/** @type {Map<string, () => Child>} By accessor, for this page. */
const names = new Map();
/** @type {Promise<Token | null> | undefined} */
let own;
navigation.addEventListener("navigate", () => {
  names.clear();
  own = undefined;
});

/** @type {(accessor: string, description?: string) => Child} */
const label = (accessor, description) =>
  description ? truncate(description, 60) : mono(`${accessor.slice(0, 8)}…${accessor.slice(-4)}`);

/** @type {(accessor: string, description?: string) => Child} */
export const tokenLink = (accessor, description) =>
  accessor && h("a", { href: to(["acls", "tokens", accessor]), title: accessor }, label(accessor, description));

/** @param {string} accessor */
async function lookUp(accessor) {
  own ??= read(sources.ownToken);
  const mine = await own;
  const isOwn = mine?.AccessorID === accessor;
  const token = isOwn ? mine : await read({ ...sources.token(accessor), fallback: null });
  if (!token) return;
  names.set(accessor, () =>
    isOwn ? [label(accessor, token.Description), " (yours)"] : tokenLink(accessor, token.Description),
  );
  views.dispatchEvent(new Event("redraw"));
}

/**
 * For a `live` element, which is drawn again when the description has arrived.
 * @param {string} accessor
 */
export function tokenName(accessor) {
  if (!accessor) return null;
  if (!names.has(accessor)) {
    names.set(accessor, () =>
      h("span", { title: `${accessor}: deleted, or its description needs acl:read` }, label(accessor)),
    );
    lookUp(accessor);
  }
  return names.get(accessor)?.();
}
