/** Search by key and value. The servers search, and the page continues where each response ends. */

import { button } from "../../components/page.js";
import { masked } from "../../components/secrets.js";
import { failure, loading } from "../../components/states.js";
import { noMatch } from "../../components/table.js";
import { request } from "../../core/api.js";
import { h, patch } from "../../core/dom.js";
import { count } from "../../core/format.js";
import { addressOf, keyAddress } from "./store.js";

const STEP = 100;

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
 * The keys below `prefix` whose name or value contains `text`.
 * @param {AbortSignal} signal
 * @param {string} prefix
 * @param {string} text
 */
export function search(signal, prefix, text) {
  const element = h("div", { class: "stack" }, loading());
  /** @type {KeySearch} */
  let found = { Matches: [], Next: "" };

  /** @param {boolean} busy */
  function show(busy) {
    const { Matches, Next } = found;
    if (!Matches.length) return patch(element, busy ? loading() : noMatch("keys or values"));
    const item = (/** @type {KeySearch["Matches"][number]} */ { Key, Excerpt }) =>
      h(
        "li",
        {},
        h("a", { href: Excerpt ? keyAddress(Key) : addressOf(Key) }, marked(Key, text)),
        Excerpt && h("p", { class: "mono muted" }, marked(masked([Excerpt])[0], text)),
      );
    const total = count(Matches.length, "match", "matches") + (Next ? " so far" : "");
    return patch(
      element,
      h("ul", { class: "card items compact" }, Matches.map(item)),
      h(
        "div",
        { class: "pager" },
        h("span", { class: "muted", role: "status" }, total),
        busy ? loading() : Next && button("Find more", more, "small"),
      ),
    );
  }

  async function more() {
    const enough = found.Matches.length + STEP;
    try {
      do {
        show(true);
        /** @type {KeySearch} */
        const part = await request("GET", "lictor/kv/search", { query: { text, prefix, from: found.Next }, signal });
        found = { Matches: [...found.Matches, ...part.Matches], Next: part.Next };
      } while (found.Next && found.Matches.length < enough);
      show(false);
    } catch (error) {
      if (!signal.aborted) patch(element, failure(error, "key:read or key:list"));
    }
  }

  more();
  return element;
}
