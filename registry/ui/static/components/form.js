/** Forms and dialogs. Each shows the command that would make the same change. */

import { h, patch, replace } from "../core/dom.js";
import { truncate } from "../core/format.js";
import { navigation } from "../core/location.js";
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
 * @property {boolean} [disposable] Whether the user may leave it without a question.
 */

/** @type {WeakMap<HTMLFormElement, string>} What each form began with. */
const initial = new WeakMap();

/** @param {HTMLFormElement} element */
function contentOf(element) {
  const controls = element.querySelectorAll("input:not([data-disposable]), textarea, select");
  return JSON.stringify(
    [...controls].map((control) => [Reflect.get(control, "value"), Reflect.get(control, "checked")]),
  );
}

/** Whether the user has changed a form of the page. */
export function hasUnsaved() {
  const forms = [...document.forms].filter((each) => each.closest("main"));
  return forms.some((each) => initial.has(each) && initial.get(each) !== contentOf(each));
}

/**
 * Call `discard`; if something is `unsaved`, only after the user has agreed to lose it.
 * @param {() => void} discard
 */
export function askToDiscard(discard, unsaved = hasUnsaved()) {
  if (!unsaved) return discard();
  const asked = new AbortController();
  navigation.addEventListener("navigate", () => asked.abort(), { once: true });
  dialog(asked.signal, "Discard your changes?", (close) => {
    const agree = () => {
      close();
      discard();
    };
    return h(
      "div",
      { class: "form" },
      h("p", {}, "What you have entered is not saved."),
      h("div", { class: "cluster" }, button("Keep editing", close, "primary"), button("Discard", agree, "danger")),
    );
  });
}

/** @param {Form} parts */
export function form({ fields, action, submit, command, cancel, danger, disposable }) {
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

  /** @param {Form["submit"]} step */
  async function run(step) {
    if (busy) return;
    busy = true;
    send.setAttribute("aria-disabled", "true");
    try {
      replace(outcome, (await step()) ?? null);
    } catch (error) {
      replace(outcome, writeFailure(error));
    } finally {
      busy = false;
      send.removeAttribute("aria-disabled");
      showCommand();
    }
    if (outcome.hasChildNodes()) outcome.scrollIntoView({ block: "nearest" });
  }

  /** @param {SubmitEvent} event */
  function onsubmit(event) {
    event.preventDefault();
    run(submit);
  }

  showCommand();
  const actions = h("div", { class: "cluster" }, send, cancel);
  const element = h(
    "form",
    { class: "card form", onsubmit, oninput: showCommand },
    fields,
    outcome,
    actions,
    equivalent,
  );
  element.addEventListener("step", (event) => run(/** @type {CustomEvent<Form["submit"]>} */ (event).detail));
  if (!disposable) initial.set(element, contentOf(element));
  return element;
}

/**
 * A button in a form's outcome, which runs `step` as the form runs its `submit`. Neither Enter in a
 * field nor the second half of a double click reaches it.
 * @param {string} text
 * @param {Form["submit"]} step
 */
export function separateAction(text, step) {
  /** @param {MouseEvent} event */
  function onclick({ detail: clicks }) {
    if (clicks < 2) element.dispatchEvent(new CustomEvent("step", { bubbles: true, detail: step }));
  }
  const element = h("button", { type: "button", class: "button danger", onclick }, text);
  return h("div", { class: "cluster" }, element);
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
 * @param {{detail: Child, command: string | (() => string), action: string, submit: Form["submit"], danger?: boolean}} change
 *   The dialog stays open if `submit` returns something to show.
 */
export function confirm(signal, title, { detail, command, action, submit, danger = true }) {
  dialog(signal, title, (close) =>
    form({
      fields: h("div", { class: "stack" }, detail),
      action,
      danger,
      command: typeof command === "string" ? () => command : command,
      submit: async () => (await submit()) ?? close(),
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
  document.querySelector(".toast")?.remove();
  document.querySelector(".toasts")?.append(element);
  setTimeout(() => element.remove(), 4000);
}
