/** The editor of an intention's HTTP permissions. Fields that it does not know are kept. */

import { inline, remaining } from "../../components/fields.js";
import { checkbox, field, input, items, option, row, select } from "../../components/form.js";
import { button } from "../../components/page.js";
import { h } from "../../core/dom.js";

const ANY_REQUEST = { PathPrefix: "/" };
const PATHS = /** @type {const} */ ({ PathPrefix: "Prefix", PathExact: "Exact", PathRegex: "Regular expression" });
const MATCHERS = /** @type {const} */ (["Exact", "Prefix", "Suffix", "Contains", "Regex", "Present"]);

/**
 * An ordered list of editors, which the user can extend and shorten.
 * @template T
 * @param {string} noun
 * @param {T[]} values
 * @param {T} blank
 * @param {(value: T) => {fields: Child, value: () => T}} edit
 * @param {boolean} ordered Whether items can be moved.
 */
function repeated(noun, values, blank, edit, ordered) {
  const list = h("ol", { class: "repeated" });
  /** @type {Map<Element, () => T>} */
  const readers = new Map();
  const changed = () => list.dispatchEvent(new Event("input", { bubbles: true }));

  /** @param {T} value */
  function add(value) {
    const editor = edit(value);
    const remove = button(
      `Remove ${noun}`,
      () => {
        item.remove();
        more.focus();
        changed();
      },
      "small",
    );
    const up = button(
      "Move up",
      () => {
        item.after(item.previousElementSibling ?? "");
        changed();
      },
      "small move-up",
    );
    const item = h("li", {}, editor.fields, h("div", { class: "cluster" }, remove, ordered && up));
    readers.set(item, editor.value);
    list.append(item);
    return item;
  }

  const more = button(
    `Add ${noun}`,
    () => {
      add(blank).querySelector("input")?.focus();
      changed();
    },
    "small",
  );
  values.forEach(add);
  return {
    fields: h("div", { class: "stack tight" }, list, h("div", {}, more)),
    value: () => [...list.children].map((item) => readers.get(item)?.() ?? blank),
  };
}

/**
 * A note of the fields that a form has no control for, and saves as they are.
 * @param {object} record
 * @param {string[]} edited
 */
export function kept(record, edited) {
  const text = inline(remaining(record, edited));
  return text && h("p", { class: "hint" }, `Kept as it is: ${text}`);
}

/** @param {HeaderMatch} header */
function headerEditor(header) {
  const initial = MATCHERS.find((name) => header[name]) ?? "Exact";
  const name = input(header.Name, { required: true });
  const matcher = select(
    MATCHERS.map((each) => [each, each]),
    initial,
  );
  const text = input(initial === "Present" ? "" : (header[initial] ?? ""));
  const invert = checkbox(header.Invert);
  return {
    fields: [
      row(field("Header name", name), field("Header match", matcher), field("Header value", text)),
      kept(header, ["Name", "Invert", ...MATCHERS]),
      option("Invert the match", invert),
    ],
    value: () => ({
      ...header,
      [initial]: undefined,
      Name: name.value,
      [matcher.value]: matcher.value === "Present" || text.value,
      Invert: invert.checked || undefined,
    }),
  };
}

/** @param {Permission} permission */
function permissionEditor(permission) {
  const http = permission.HTTP ?? {};
  const initial = /** @type {(keyof typeof PATHS)[]} */ (Object.keys(PATHS)).find((name) => http[name]) ?? "PathPrefix";
  const action = select(
    [
      ["allow", "Allow"],
      ["deny", "Deny"],
    ],
    permission.Action,
  );
  const kind = select(Object.entries(PATHS), initial);
  const path = input(http[initial] ?? "", { placeholder: "Any" });
  const methods = input((http.Methods ?? []).join(" "), { placeholder: "Any, or GET POST …" });
  const headers = repeated("header", http.Header ?? [], { Name: "" }, headerEditor, false);
  const unlessEmpty = (/** @type {any[]} */ list) => (list.length ? list : undefined);
  return {
    fields: [
      row(field("Decision", action), field("Path match", kind), field("Path", path), field("Methods", methods)),
      kept({ ...permission, ...http }, ["Action", "HTTP", "Methods", "Header", ...Object.keys(PATHS)]),
      headers.fields,
    ],
    value() {
      const match = {
        ...http,
        [initial]: undefined,
        [kind.value]: path.value.trim() || undefined,
        Methods: unlessEmpty(items(methods.value.toUpperCase())),
        Header: unlessEmpty(headers.value()),
      };
      return { ...permission, Action: action.value, HTTP: Object.values(match).some(Boolean) ? match : ANY_REQUEST };
    },
  };
}

/** @param {Permission} permission */
const isForAnyRequest = ({ Action, ...match }) => JSON.stringify(match) === JSON.stringify({ HTTP: ANY_REQUEST });

/**
 * The permissions, and a last row for all other requests. A list that ends with an allow denies
 * those by itself; after a deny, only a permission for any request makes their verdict certain.
 * @param {Permission[] | undefined} permissions
 */
export function permissionsEditor(permissions) {
  /** @type {Permission} */
  const blank = { Action: "allow", HTTP: ANY_REQUEST };
  const listed = [...(permissions ?? [blank])];
  const storedLast = listed.length > 1 && isForAnyRequest(listed[listed.length - 1]) ? listed.pop() : undefined;
  /** @type {[string, string][]} */
  const choices = Object.entries({ deny: "Deny", allow: "Allow" });
  const isLeftOpen = !storedLast && listed.at(-1)?.Action === "deny";
  if (isLeftOpen) choices.push(["", "As the default policy and the wildcard intentions decide"]);
  const others = select(choices, storedLast?.Action ?? (isLeftOpen ? "" : "deny"));
  const list = repeated("permission", listed, blank, permissionEditor, true);

  /** @returns {Permission[]} */
  function value() {
    const all = list.value();
    const last = all.at(-1);
    const isImplied = others.value === "deny" && last?.Action === "allow" && storedLast?.Action !== "deny";
    if (!others.value || isImplied || (last && isForAnyRequest(last) && !storedLast)) return all;
    return [...all, { Action: others.value, HTTP: ANY_REQUEST }];
  }

  return { fields: [list.fields, row(field("All other requests", others))], value };
}
