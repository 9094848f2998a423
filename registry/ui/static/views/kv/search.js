/** Search by key and value. The servers search, and the page continues where each response ends. */

import { live } from "../../components/live.js";
import { button } from "../../components/page.js";
import { noMatch } from "../../components/table.js";
import { request } from "../../core/api.js";
import { h, replace } from "../../core/dom.js";
import { count } from "../../core/format.js";
import { addressOf, keyAddress } from "./store.js";

const STEP = 100;
/** Seconds until a search is repeated, for each request that it took. */
const REFRESH = 3;

/**
 * `text` with its first occurrence of `wanted` marked.
 * @param {string} text
 * @param {string} wanted
 */
function marked(text, wanted) {
  const start = text.toLowerCase().indexOf(wanted.toLowerCase());
  const end = start + wanted.length;
  return start < 0 ? text : [text.slice(0, start), h("mark", {}, text.slice(start, end)), text.slice(end)];
}

/**
 * The first `limit` matches or a few more. It polls: blocking would search again for each write.
 * @param {string} prefix
 * @param {string} text
 * @param {number} limit
 * @param {(found: KeySearch) => void} onProgress Gets the matches so far, before each further request.
 * @returns {Source<KeySearch>}
 */
function matches(prefix, text, limit, onProgress) {
  const path = "lictor/kv/search";
  let requests = 1;
  return {
    path,
    needs: "key:read or key:list",
    get poll() {
      return REFRESH * requests;
    },
    async load(signal) {
      /** @type {KeySearch} */
      let found = { Matches: [], Next: "" };
      for (requests = 1; ; requests++) {
        /** @type {KeySearch} */
        const part = await request("GET", path, { query: { text, prefix, from: found.Next }, signal });
        found = { Matches: [...found.Matches, ...part.Matches], Next: part.Next };
        if (!found.Next || found.Matches.length >= limit) return found;
        onProgress(found);
      }
    },
  };
}

/**
 * The keys below `prefix` whose name or value contains `text`.
 * @param {AbortSignal} signal
 * @param {string} prefix
 * @param {string} text
 */
export function search(signal, prefix, text) {
  const element = h("div", { class: "stack" });
  let reading = new AbortController();

  /**
   * @param {KeySearch} found
   * @param {Child} action
   */
  function list({ Matches, Next }, action) {
    const item = (/** @type {KeySearch["Matches"][number]} */ { Key, Excerpt }) =>
      h(
        "li",
        {},
        h("a", { href: Excerpt ? keyAddress(Key) : addressOf(Key) }, marked(Key, text)),
        Excerpt && h("p", { class: "mono muted" }, marked(Excerpt, text)),
      );
    const total = count(Matches.length, "match", "matches") + (Next ? " so far" : "");
    return [
      h("ul", { class: "card items compact" }, Matches.map(item)),
      h("div", { class: "pager" }, h("span", { class: "muted", role: "status" }, total), action),
    ];
  }

  /** @param {KeySearch} known The matches to show until the search has found more. */
  function follow(known) {
    reading.abort();
    reading = new AbortController();
    const early = h("div", { class: "stack" });
    const showEarly = (/** @type {KeySearch} */ found) =>
      found.Matches.length >= Math.max(known.Matches.length, 1) && replace(early, list(found, null));
    const source = matches(prefix, text, known.Matches.length + STEP, showEarly);
    const results = live(AbortSignal.any([signal, reading.signal]), [source], (found) => {
      early.remove();
      if (!found.Matches.length) return noMatch("keys or values");
      return list(found, found.Next && button("Find more", () => follow(found), "small"));
    });
    showEarly(known);
    replace(element, early, results);
  }

  follow({ Matches: [], Next: "" });
  return element;
}
