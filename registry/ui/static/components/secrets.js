/** Private keys and other secrets are shown only on request: a screen has more readers than its token. */

import { h, patch } from "../core/dom.js";
import { navigation } from "../core/location.js";

/** To the end of the text if that was cut. */
const PRIVATE_KEY =
  /-----BEGIN [A-Z0-9 ]{0,30}PRIVATE KEY[A-Z ]{0,10}-----[\s\S]*?(?:-----END [A-Z0-9 ]{0,60}-----|$)/g;

/** The texts that the user has asked to see on this page; they stay so during live updates. */
const revealed = new Set();
navigation.addEventListener("navigate", () => revealed.clear());

/** The key set in a `jwt-provider`, as base64. */
const KEY_SET = /(?<="JWKS": ?")(?:[A-Za-z0-9+/]{4})+(?:[A-Za-z0-9+/]{2}==|[A-Za-z0-9+/]{3}=)?/g;

/** Whether it has the member of a private or a symmetric key. */
const isPrivateSet = (/** @type {string} */ base64) => /"[dk]"\s*:/.test(atob(base64));

/** @param {string | null} text */
export const hasPrivateKey = (text) => masked([text])[0] !== text;

/**
 * `texts` without their private keys. Different keys get different marks, so that a diff shows a change.
 * @template {string | null} T
 * @param {T[]} texts
 */
export function masked(texts) {
  const numbers = new Map();
  const mark = (/** @type {string} */ key) => {
    if (!numbers.has(key)) numbers.set(key, numbers.size + 1);
    return numbers.get(key) === 1 ? "(private key, hidden)" : `(private key ${numbers.get(key)}, hidden)`;
  };
  return texts.map(
    (text) =>
      /** @type {T} */ (
        text?.replace(PRIVATE_KEY, mark).replace(KEY_SET, (set) => (isPrivateSet(set) ? mark(set) : set)) ?? null
      ),
  );
}

/**
 * The figure that `render` makes of `texts`, with their private keys hidden until its `toggle` is clicked.
 * @template {string | null} T
 * @param {T[]} texts
 * @param {(texts: T[], toggle: Child) => HTMLElement} render
 * @returns {HTMLElement}
 */
export function concealing(texts, render) {
  if (!texts.some(hasPrivateKey)) return render(texts, null);
  const id = JSON.stringify(texts);
  const onclick = (/** @type {MouseEvent} */ event) => {
    if (!revealed.delete(id)) revealed.add(id);
    const figure = /** @type {Element} */ (event.currentTarget).closest("figure");
    if (figure) patch(figure, [...concealing(texts, render).childNodes]);
  };
  const toggle = h("button", { type: "button", class: "button small", onclick }, revealed.has(id) ? "Hide" : "Show");
  return render(revealed.has(id) ? texts : masked(texts), toggle);
}

/** @param {Child} secret */
export const behindShow = (secret) => h("details", {}, h("summary", {}, "Show"), secret);
