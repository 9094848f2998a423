/** A field for long text, with line numbers. */

import { h } from "../core/dom.js";
import { field } from "./form.js";
import { button } from "./page.js";

/**
 * @param {string} label
 * @param {HTMLTextAreaElement} text
 * @param {{hint?: string, secret?: boolean}} [options] A `secret` text is hidden until the user asks for it.
 */
export function numberedField(label, text, { hint, secret = false } = {}) {
  const element = field(label, text, hint);
  const gutter = h("div", { class: "gutter", "aria-hidden": "true" });
  const frame = h("div", { class: "numbered" });
  let lines = 0;

  function number() {
    const now = text.value.split("\n").length;
    if (now !== lines) gutter.textContent = Array.from({ length: now }, (_, index) => index + 1).join("\n");
    lines = now;
    gutter.scrollTop = text.scrollTop;
    frame.style.setProperty("--digits", String(Math.max(String(lines).length, 2)));
  }

  function reveal() {
    cover.remove();
    frame.hidden = text.hidden = false;
    text.focus();
    text.dispatchEvent(new Event("input", { bubbles: true }));
  }

  const cover = h("p", { class: "cluster muted" }, "This has a private key.", button("Show", reveal, "small"));
  text.wrap = "off";
  text.addEventListener("input", number);
  text.addEventListener("scroll", () => {
    gutter.scrollTop = text.scrollTop;
  });
  text.replaceWith(frame, ...(secret ? [cover] : []));
  frame.append(gutter, text);
  frame.hidden = text.hidden = secret;
  number();
  return element;
}
