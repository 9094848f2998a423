/** Forms and dialogs. Each shows the command that would make the same change. */

import { h, patch, replace } from "../core/dom.js";
import { truncate } from "../core/format.js";
import { button, code, linkButton } from "./page.js";
import { writeFailure } from "./states.js";

const MAX_COMMAND_SHOWN = 4000;
let ids = 0;

/** An ID that no other element has. */
export const uniqueID = () => `id-${++ids}`;

/**
 * @param {string} value
 * @param {import("../core/dom.js").Attributes} [attributes]
 */
export const input = (value, attributes) =>
  h("input", { type: "text", value, autocomplete: "off", autocapitalize: "off", spellcheck: "false", ...attributes });

/** @param {string} value */
export const textarea = (value, rows = 14) =>
  h("textarea", { rows, spellcheck: "false", autocapitalize: "off" }, value);

/**
 * @param {[value: string, text: string][]} options
 * @param {string} selected
 * @param {import("../core/dom.js").Attributes} [attributes]
 */
export const select = (options, selected, attributes) =>
  h(
    "select",
    attributes,
    options.map(([value, text]) => h("option", { value, selected: value === selected }, text)),
  );

/** @param {boolean | undefined} checked */
export const checkbox = (checked) => h("input", { type: "checkbox", checked });

/**
 * @param {string} label
 * @param {HTMLElement} control
 * @param {Child} [hint]
 */
export function field(label, control, hint) {
  control.id = uniqueID();
  if (hint) control.setAttribute("aria-describedby", `${control.id}-hint`);
  return h(
    "div",
    { class: "field" },
    h("label", { for: control.id }, label),
    control,
    hint && h("p", { class: "hint", id: `${control.id}-hint` }, hint),
  );
}

/**
 * A checkbox or radio button with its text.
 * @param {string} text
 * @param {HTMLInputElement} control
 */
export const option = (text, control) => h("label", { class: "option" }, control, text);

/** @param {...Child} fields */
export const row = (...fields) => h("div", { class: "fields" }, fields);

/**
 * The items of a field that takes a list.
 * @param {string} text
 */
export const items = (text, separator = /[\s,]+/) => text.split(separator).filter(Boolean);

/** @param {string} command */
export const commandBlock = (command) => code("Equivalent command", command, truncate(command, MAX_COMMAND_SHOWN));

/**
 * @typedef {object} Form
 * @property {Child} fields
 * @property {string} action The text of the submit button.
 * @property {() => Promise<Child | void>} submit What it returns or throws is shown in the form.
 * @property {() => string} [command] May throw while the fields are incomplete.
 * @property {Child} [cancel]
 * @property {boolean} [danger]
 */

/** @param {Form} parts */
export function form({ fields, action, submit, command, cancel, danger }) {
  const [outcome, equivalent] = [h("div", { class: "stack" }), h("div", { class: "stack" })];
  const send = h("button", { type: "submit", class: `button ${danger ? "danger solid" : "primary"}` }, action);
  let busy = false;

  function showCommand() {
    if (!command) return;
    try {
      patch(equivalent, commandBlock(command()));
    } catch (error) {
      patch(equivalent, h("p", { class: "hint" }, `No command yet: ${error instanceof Error ? error.message : error}`));
    }
  }

  /** @param {SubmitEvent} event */
  async function onsubmit(event) {
    event.preventDefault();
    if (busy) return;
    busy = true;
    send.setAttribute("aria-disabled", "true");
    try {
      replace(outcome, (await submit()) ?? null);
    } catch (error) {
      replace(outcome, writeFailure(error));
    } finally {
      busy = false;
      send.removeAttribute("aria-disabled");
      showCommand();
    }
  }

  showCommand();
  const actions = h("div", { class: "cluster" }, send, cancel);
  return h("form", { class: "card form", onsubmit, oninput: showCommand }, fields, outcome, actions, equivalent);
}

/** @param {string} address */
export const cancelTo = (address) => linkButton("Cancel", address);

/**
 * Open a modal dialog. It closes with Escape, and when `signal` ends.
 * @param {AbortSignal} signal
 * @param {string} title
 * @param {(close: () => void) => Child} content
 */
export function dialog(signal, title, content) {
  if (signal.aborted) return;
  const id = uniqueID();
  const element = h("dialog", { "aria-labelledby": id });
  element.onclose = () => element.remove();
  const close = () => element.close();
  replace(element, h("h2", { id, tabindex: -1, autofocus: true }, title), content(close));
  signal.addEventListener("abort", close);
  document.body.append(element);
  element.showModal();
}

/**
 * Ask before a change.
 * @param {AbortSignal} signal
 * @param {string} title
 * @param {{detail: Child, command: string, action: string, submit: () => Promise<void>, danger?: boolean}} change
 */
export function confirm(signal, title, { detail, command, action, submit, danger = true }) {
  dialog(signal, title, (close) =>
    form({
      fields: h("div", { class: "stack" }, detail),
      action,
      danger,
      command: () => command,
      submit: () => submit().then(close),
      cancel: button("Cancel", close),
    }),
  );
}

/**
 * Confirm a finished change for a few seconds.
 * @param {string} text
 */
export function toast(text) {
  const element = h("div", { class: "toast" }, truncate(text, 160));
  document.querySelector(".toasts")?.replaceChildren(element);
  setTimeout(() => element.remove(), 4000);
}
