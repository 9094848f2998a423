/** Numbers, times and addresses as text. */

export const NONE = "–";

/** Compares names, with `web-2` before `web-10`. */
export const naturally = new Intl.Collator("en", { numeric: true }).compare;

const grouped = new Intl.NumberFormat("en");
const short = new Intl.NumberFormat("en", { notation: "compact", maximumSignificantDigits: 3 });
const rough = new Intl.NumberFormat("en", { maximumSignificantDigits: 2 });
const exact = new Intl.DateTimeFormat("en", {
  year: "numeric",
  month: "2-digit",
  day: "2-digit",
  timeZoneName: "short",
});
const relative = new Intl.RelativeTimeFormat("en", { numeric: "auto" });

/** @type {[Intl.RelativeTimeFormatUnit, number][]} */
const UNITS = [
  ["year", 365 * 86400],
  ["day", 86400],
  ["hour", 3600],
  ["minute", 60],
];

/** @param {number} value */
export const number = (value) => grouped.format(value);

/**
 * @param {number} value
 * @param {string} one
 */
export const count = (value, one, many = `${one}s`) => `${number(value)} ${value === 1 ? one : many}`;

/** @param {number} perSecond */
export const rate = (perSecond) => `${short.format(Math.round(perSecond * 100) / 100)}/s`;

/** @param {number} perSecond */
export function byteRate(perSecond) {
  const power = [1e3, 1e6, 1e9].filter((each) => perSecond >= each).length;
  return `${rough.format(perSecond / 1000 ** power)} ${["B", "kB", "MB", "GB"][power]}/s`;
}

/**
 * Rounded down, so that 100% means that nothing failed.
 * @param {number | null} share
 */
export const percent = (share) => (share === null ? NONE : `${Math.floor(share * 1000 + 1e-9) / 10}%`);

/**
 * A percentile of an edge's latency. It is read from a histogram, so it has two digits, or is a range.
 * @param {Omit<Figures, "Protocol">} edge
 * @param {"P50" | "P95" | "P99"} name
 */
export function latency(edge, name) {
  const [seconds, range] = [edge[name], edge[`${name}Range`]];
  if (seconds === null) return NONE;
  const [from, until] = range ?? [seconds, seconds];
  const [factor, unit] = (until ?? from) < 0.995 ? [1000, "ms"] : [1, "s"];
  const text = (/** @type {number} */ value) => rough.format(value * factor);
  if (until === null) return `over ${text(from)} ${unit}`;
  return range ? `${text(from)}–${text(until)} ${unit}` : `${text(from)} ${unit}`;
}

/** @param {number | null} seconds */
export function duration(seconds) {
  if (seconds === null) return NONE;
  return seconds < 0.995 ? `${rough.format(seconds * 1000)} ms` : `${rough.format(seconds)} s`;
}

/**
 * The local time of day, as 14:05:09.
 * @param {number} seconds Since the Unix epoch.
 */
export const clock = (seconds) => new Date(seconds * 1000).toTimeString().slice(0, 8);

/**
 * The local date and time with its zone, as 2026-03-01 14:05:09 UTC.
 * @param {Date} moment
 */
export function exactTime(moment) {
  const part = Object.fromEntries(exact.formatToParts(moment).map(({ type, value }) => [type, value]));
  return `${part.year}-${part.month}-${part.day} ${clock(moment.getTime() / 1000)} ${part.timeZoneName}`;
}

/**
 * "3 days ago", "in 2 hours".
 * @param {Date} moment
 */
export function fromNow(moment) {
  const seconds = (moment.getTime() - Date.now()) / 1000;
  const unit = UNITS.find(([, length]) => Math.abs(seconds) >= length);
  if (unit) return relative.format(Math.round(seconds / unit[1]), unit[0]);
  return seconds > 5 ? "within a minute" : "just now";
}

/**
 * @param {string} host
 * @param {number} port
 */
export function hostPort(host, port) {
  if (!port) return host;
  return host.includes(":") ? `[${host}]:${port}` : `${host}:${port}`;
}

/**
 * @param {string} text
 * @param {number} length
 */
export function truncate(text, length) {
  const characters = [...text];
  return characters.length > length ? `${characters.slice(0, length - 1).join("")}…` : text;
}

/**
 * `text` without its middle. Paths and generated names differ at their ends.
 * @param {string} text
 * @param {number} length
 */
export function abridge(text, length) {
  const [characters, head] = [[...text], Math.floor(length / 3)];
  if (characters.length <= length) return text;
  return characters.toSpliced(head, characters.length - length + 1, "…").join("");
}

/**
 * A message of the API without the prefixes that only Consul's clients need. gRPC's `rpc error: code` stays.
 * @param {string} message
 */
export const withoutPrefixes = (message) =>
  message
    .replace(/(?<=^|: )(rpc error making call: |rpc error: (?!code ))+/g, "")
    .replace(/^Bad request: (Request decoding failed: )?/, "");

/** @param {string} text */
export const withFullStop = (text) => (/[.!?…]$/.test(text) ? text : `${text}.`);

/** A caller's text, with escapes for the characters that are invisible or reorder their neighbors. */
export const visible = (text = "") =>
  text.replace(/[\p{Cc}\p{Cf}\p{Zl}\p{Zp}]/gu, (char) => `\\u${char.codePointAt(0)?.toString(16).padStart(4, "0")}`);

/**
 * Whether two names of services or nodes are the same; the catalog ignores their case.
 * @param {string} one
 * @param {string} other
 */
export const sameName = (one, other) => one.toLowerCase() === other.toLowerCase();

/** @param {object} fields The fields that no code here knows, so that none is left out. */
const others = (fields) =>
  Object.entries(fields).flatMap(([name, value]) =>
    value ? [value === true ? name : `${name} ${JSON.stringify(value)}`] : [],
  );

/**
 * The conditions of a route or an HTTP permission in one line.
 * @param {HTTPMatch} [match]
 */
export function httpMatch({ PathExact, PathRegex, PathPrefix, Methods, Header, QueryParam, ...rest } = {}) {
  const path = PathExact || (PathRegex ? `~ ${PathRegex}` : `${PathPrefix || "/"}*`);
  const fields = [...(Header ?? []).map(fieldMatch), ...(QueryParam ?? []).map((each) => `?${fieldMatch(each)}`)];
  return [`${(Methods ?? []).join("|")} ${path}`.trim(), ...fields, ...others(rest)].join(", ");
}

/** @param {HeaderMatch} match */
function fieldMatch({ Name, Present, Exact, Prefix, Suffix, Contains, Regex, Invert, ...rest }) {
  const value =
    Exact ||
    (Prefix && `${Prefix}*`) ||
    (Suffix && `*${Suffix}`) ||
    (Contains && `*${Contains}*`) ||
    (Regex && `~ ${Regex}`);
  const more = others(rest).map((text) => ` (${text})`);
  return `${Invert ? "not " : ""}${Name}${value ? `: ${value}` : ""}${more.join("")}`;
}
