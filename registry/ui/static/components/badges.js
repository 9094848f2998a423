/** Small marks: badges, health, tags and times. A color always comes with an icon or a word. */

import { h, patch } from "../core/dom.js";
import { exactTime, fromNow, NONE, number, visible, withFullStop, withoutPrefixes } from "../core/format.js";
import { icon } from "./icons.js";

/** @typedef {{passing: number, warning: number, critical: number}} Counts */

/** Seconds between updates of the relative times. */
const AGE_INTERVAL = 10;

/** From worst to best. */
export const STATUSES = /** @type {const} */ (["critical", "warning", "passing"]);

/** @type {Map<string, Tone>} */
const TONES = new Map([
  ["passing", "good"],
  ["warning", "warn"],
  ["critical", "bad"],
]);

/** @param {string} status */
export const toneOf = (status) => TONES.get(status) ?? "plain";

/**
 * @param {Child} text
 * @param {Tone} [tone]
 */
export function badge(text, tone = "plain") {
  return h("span", { class: `badge ${tone}` }, tone !== "plain" && tone !== "info" && icon(tone), text);
}

/**
 * @param {{Status: string}[]} checks
 * @returns {Counts}
 */
export function countChecks(checks) {
  const having = (/** @type {string} */ status) => checks.filter((check) => check.Status === status).length;
  const [passing, warning] = [having("passing"), having("warning")];
  return { passing, warning, critical: checks.length - passing - warning };
}

/** @param {Counts} counts */
export const worst = (counts) => STATUSES.find((status) => counts[status]) ?? "no checks";

/**
 * A sort key that puts the worst first.
 * @param {Counts} counts
 */
export const severity = (counts) => [...STATUSES, "no checks"].indexOf(worst(counts));

/**
 * The number of checks of each status.
 * @param {Counts} counts
 */
export function health(counts) {
  const present = STATUSES.filter((status) => counts[status]);
  if (!present.length) return h("span", { class: "muted" }, "No checks");
  return h(
    "span",
    { class: "cluster health" },
    present.map((status) => badge(`${number(counts[status])} ${status}`, toneOf(status))),
  );
}

/** @param {string[] | null | undefined} names */
export function tags(names, most = 8) {
  if (!names?.length) return null;
  return h(
    "span",
    { class: "cluster" },
    names.slice(0, most).map((name) => h("span", { class: "tag" }, name)),
    names.length > most && h("span", { class: "muted" }, `+${names.length - most} more`),
  );
}

/** @param {Meta | undefined} meta */
export function metadata(meta) {
  const pairs = Object.entries(meta ?? {}).filter(([name, value]) => value || name !== "consul-network-segment");
  return tags(
    pairs.map(([name, value]) => `${name}=${value}`),
    Infinity,
  );
}

/**
 * A moment relative to now, which ages by itself, and its exact time.
 * @param {string | number | Date} value
 */
export function time(value) {
  const moment = new Date(value);
  if (!(moment.getTime() > 0)) return NONE;
  return h(
    "time",
    { datetime: moment.toISOString(), title: moment.toISOString() },
    h("span", { class: "age" }, fromNow(moment)),
    " ",
    h("span", { class: "exact" }, exactTime(moment)),
  );
}

function updateAges() {
  for (const element of document.querySelectorAll("time")) {
    const age = element.querySelector(".age");
    if (age) patch(age, fromNow(new Date(element.dateTime)));
  }
}
setInterval(updateAges, AGE_INTERVAL * 1000);
document.addEventListener("visibilitychange", updateAges);

/** @param {Child} text */
export const mono = (text) => h("span", { class: "mono" }, text);

/** @param {string} text A host and port. It is not broken into lines unless it is very long. */
export const address = (text) => h("span", { class: text.length > 48 ? "mono" : "mono unbroken" }, text);

/**
 * A server's text with a full stop, and with its parts in backticks as code. A backtick inside a word is part of a name.
 * @param {string} text
 */
export const sentence = (text) =>
  visible(withFullStop(withoutPrefixes(text)))
    .split(/(?<=^|[ (])`([^`]*)`(?=$|[ .,:;!?)])/)
    .map((part, index) => (index % 2 ? h("span", { class: "mono verbatim" }, part) : part));
