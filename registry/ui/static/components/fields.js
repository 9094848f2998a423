/**
 * The fields of a record that a page has no place of its own for. A page names the fields that it
 * shows, and the rest come from here, so a field that the API gains is never left out.
 */

import { h } from "../core/dom.js";
import { hostPort } from "../core/format.js";
import { mono } from "./badges.js";
import { behindShow, hasPrivateKey } from "./secrets.js";

/** They record when something was written, and change nothing. */
const BOOKKEEPING = ["CreateIndex", "ModifyIndex", "Hash"];

/** Names of headers and options whose values are credentials. */
const SECRET = /authorization|cookie|-token$|secret|password|api[-_]?key/i;

/** An integer above 2^53 is raw JSON. */
const isScalar = (/** @type {unknown} */ value) => typeof value !== "object" || JSON.isRawJSON(value);

/**
 * @param {unknown} value
 * @returns {boolean}
 */
const isEmpty = (value) =>
  value === "" || value === undefined || value === null || (!isScalar(value) && Object.values(value).every(isEmpty));

/**
 * The fields of `record` that are set and not among `shown`.
 * @param {object} record
 * @param {string[]} shown
 * @param {Record<string, unknown>} [usual] Values that say nothing, by field.
 */
export function remaining(record, shown, usual = {}) {
  const isKnown = (/** @type {string} */ name) => shown.includes(name) || BOOKKEEPING.includes(name);
  return Object.fromEntries(
    Object.entries(record).filter(([name, value]) => !isKnown(name) && !isEmpty(value) && value !== usual[name]),
  );
}

/**
 * Any JSON value, with the API's names for its parts.
 * @param {any} value
 * @returns {Child}
 */
export function nested(value) {
  if (isEmpty(value)) return null;
  if (isScalar(value)) {
    const text = typeof value === "string" ? value : JSON.stringify(value);
    return hasPrivateKey(text) ? behindShow(mono(text)) : mono(text);
  }
  if (Array.isArray(value)) {
    if (value.every(isScalar)) return value.map((each, index) => [index > 0 && ", ", nested(each)]);
    return h(
      "ol",
      { class: "nested-list" },
      value.map((each) => h("li", {}, nested(each))),
    );
  }
  if (Object.keys(value).join() === "Address,Port") return mono(hostPort(String(value.Address), value.Port));
  const rows = Object.entries(value).filter(([, each]) => !isEmpty(each));
  return h(
    "dl",
    { class: "nested" },
    rows.map(([name, each]) => h("div", {}, h("dt", {}, name), h("dd", {}, field(name, each)))),
  );
}

/** @type {(name: string, value: unknown) => Child} */
const field = (name, value) => (SECRET.test(name) ? behindShow(nested(value)) : nested(value));

/** "Tagged addresses" for `TaggedAddresses`. */
const inWords = (/** @type {string} */ name) =>
  name
    .replace(/(?<=[a-z])(?=[A-Z])|(?<=[A-Z])(?=[A-Z][a-z]{2})/g, " ")
    .replace(/ [A-Z](?=[a-z])/g, (start) => start.toLowerCase());

/**
 * What `remaining` returns, as rows for `facts`.
 * @param {Parameters<typeof remaining>} parts
 * @returns {[string, Child][]}
 */
export const otherFacts = (...parts) =>
  Object.entries(remaining(...parts)).map(([name, value]) => [inWords(name), field(name, value)]);

/**
 * A table's column for what `remaining` returns; none if no row has anything for it.
 * @template {object} T
 * @param {T[]} rows
 * @param {string[]} shown
 * @param {Record<string, unknown>} [usual]
 * @returns {Column<T>[]}
 */
export function otherColumn(rows, shown, usual) {
  const cell = (/** @type {T} */ row) => nested(remaining(row, shown, usual));
  return rows.some((row) => !isEmpty(remaining(row, shown, usual))) ? [{ name: "Settings", cell }] : [];
}

/**
 * Any JSON value in one line of text.
 * @param {any} value
 * @returns {string}
 */
export function inline(value) {
  if (isScalar(value)) return typeof value === "string" ? value : JSON.stringify(value);
  const parts = Object.entries(value).filter(([, each]) => !isEmpty(each));
  if (Array.isArray(value)) return parts.map(([, each]) => inline(each)).join(", ");
  return parts.map(([name, each]) => `${name}: ${inline(each)}`).join("; ");
}
