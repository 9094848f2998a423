/** Tables, and lists with search, filters, order and pages, all of which are kept in the address. */

import { h } from "../core/dom.js";
import { count, naturally, number } from "../core/format.js";
import { param, setParams } from "../core/location.js";
import { button } from "./page.js";
import { state } from "./states.js";

const PAGE_SIZE = 100;

/**
 * @template T
 * @param {string} label
 * @param {Column<T>[]} columns
 * @param {T[]} rows
 * @param {(column: Column<T>) => HTMLElement} [header]
 */
export function table(label, columns, rows, header = plainHeader) {
  const cells = (/** @type {T} */ row) =>
    columns.map((column) =>
      h("td", { class: column.numeric && "numeric", "data-label": column.name }, column.cell(row)),
    );
  return h(
    "div",
    { class: "card table" },
    h(
      "table",
      { "aria-label": label },
      h("thead", {}, h("tr", {}, columns.map(header))),
      h(
        "tbody",
        {},
        rows.map((row) => h("tr", {}, cells(row))),
      ),
    ),
  );
}

/** @param {{name: string, numeric?: boolean}} column */
function plainHeader(column) {
  return h("th", { scope: "col", class: column.numeric && "numeric" }, column.name);
}

/**
 * A table that the user can sort and page through.
 * @template T
 * @param {[one: string, many: string]} noun
 * @param {Column<T>[]} columns
 * @param {T[]} rows In the order to show until the user picks another.
 */
export function pagedTable(noun, columns, rows, size = PAGE_SIZE) {
  const descending = param("sort").startsWith("-");
  const sorted = columns.find((column) => column.name === param("sort").replace(/^-/, ""));
  const ordered = sorted?.sort ? sortBy(rows, sorted.sort, descending) : rows;
  const pages = Math.ceil(rows.length / size);
  const page = Math.max(1, Math.min(Math.trunc(Number(param("page"))) || 1, pages));
  const first = (page - 1) * size;
  const shown = ordered.slice(first, first + size);

  /** @param {Column<T>} column */
  function header(column) {
    const cell = plainHeader(column);
    if (!column.sort) return cell;
    const reverse = column === sorted ? !descending : column.numeric;
    const onclick = () => setParams({ sort: `${reverse ? "-" : ""}${column.name}`, page: null });
    cell.replaceChildren(h("button", { type: "button", onclick }, column.name));
    if (column === sorted) cell.setAttribute("aria-sort", descending ? "descending" : "ascending");
    return cell;
  }
  /** @type {(text: string, to: number) => Child} */
  const turn = (text, to) =>
    h(
      "button",
      { type: "button", class: "button small", disabled: to < 1 || to > pages, onclick: () => turnTo(to) },
      text,
    );
  const range = pages > 1 ? `${number(first + 1)}–${number(first + shown.length)} of ` : "";
  return [
    table(noun[1], columns, shown, header),
    h(
      "div",
      { class: "pager" },
      h("span", { class: "muted" }, range + count(rows.length, ...noun)),
      pages > 1 && h("span", { class: "cluster" }, turn("Previous", page - 1), turn("Next", page + 1)),
    ),
  ];
}

/** @param {number} page */
function turnTo(page) {
  setParams({ page });
  document.querySelector(".table:has(+ .pager button)")?.scrollIntoView();
}

/**
 * @template T
 * @param {T[]} rows
 * @param {(row: T) => string | number} key
 */
export function sortBy(rows, key, descending = false) {
  const keyed = rows.map((row) => ({ row, value: key(row) }));
  const sign = descending ? -1 : 1;
  keyed.sort(
    ({ value: a }, { value: b }) =>
      sign * (typeof a === "number" && typeof b === "number" ? a - b : naturally(String(a), String(b))),
  );
  return keyed.map(({ row }) => row);
}

/**
 * The search field for the parameter `filter`, and other controls beside it.
 * @param {string} label
 * @param {...Child} controls
 */
export function toolbar(label, ...controls) {
  const input = parameterField("filter", {
    type: "search",
    placeholder: label,
    "aria-label": label,
    "aria-keyshortcuts": "/",
  });
  return h("div", { class: "toolbar", role: "search" }, input, controls);
}

/**
 * A field whose text is the parameter `name`.
 * @param {string} name
 * @param {import("../core/dom.js").Attributes} attributes
 * @param {(text: string) => string} [convert] To the parameter's value.
 */
export function parameterField(name, attributes, convert = (text) => text) {
  let timer = 0;
  const input = h("input", {
    value: param(name),
    "data-param": name,
    autocomplete: "off",
    spellcheck: "false",
    oninput: () => {
      clearTimeout(timer);
      timer = setTimeout(
        () => input.isConnected && setParams({ [name]: convert(input.value), page: null, before: null }),
        150,
      );
    },
    ...attributes,
  });
  return input;
}

/**
 * A menu for the parameter `name`. Its first option stands for no value.
 * @param {string} name
 * @param {string} label
 * @param {[value: string, text: string][]} options
 */
export function choice(name, label, options) {
  const menu = h(
    "select",
    { "aria-label": label, "data-param": name },
    options.map(([value, text]) => h("option", { value, selected: value === param(name) }, text)),
  );
  menu.onchange = () => setParams({ [name]: menu.value, page: null, before: null });
  return menu;
}

export const healthChoice = () =>
  choice("status", "Health", [
    ["", "Any health"],
    ["critical", "Critical"],
    ["warning", "Warning"],
    ["passing", "Passing"],
  ]);

/**
 * The rows whose text has every word of the search, and whose status is the chosen one.
 * @template T
 * @param {T[]} rows
 * @param {(row: T) => (string | null | undefined)[]} text
 * @param {(row: T) => string} [status]
 */
export function matching(rows, text, status) {
  const words = param("filter").toLowerCase().split(/\s+/).filter(Boolean);
  const wanted = param("status");
  return rows.filter((row) => {
    if (status && wanted && status(row) !== wanted) return false;
    const all = words.length ? text(row).join("\n").toLowerCase() : "";
    return words.every((word) => all.includes(word));
  });
}

/**
 * As `pagedTable`, for the result of `matching`.
 * @template T
 * @param {[one: string, many: string]} noun
 * @param {Column<T>[]} columns
 * @param {T[]} rows
 */
export function results(noun, columns, rows) {
  return rows.length ? pagedTable(noun, columns, rows) : noMatch(noun[1]);
}

/** @param {string} what */
export function noMatch(what) {
  const clear = () => {
    for (const control of document.querySelectorAll('[data-param="filter"], [data-param="status"]'))
      Reflect.set(control, "value", "");
    setParams({ filter: null, status: null });
  };
  return state(`No ${what} match`, "Try other words, or clear the search.", button("Clear search", clear));
}
