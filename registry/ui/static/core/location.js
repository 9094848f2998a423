/** The address bar holds all state of a view: its path, and search, filters and order as the query. */

import { settings } from "./session.js";

/** Dispatches `navigate` when another view must be shown, and `query` when only its query changed. */
export const navigation = new EventTarget();

/** The address of the view that is shown. */
let shown = location.href;

/** @param {string} segment */
function decode(segment) {
  try {
    return decodeURIComponent(segment);
  } catch {
    return segment; // a stray percent sign stands for itself
  }
}

/**
 * Whether `path` can be part of a URL. Browsers and the agent resolve `..` and `//`, even when they
 * are escaped, so the request would reach another key or route; the agent refuses unprintable text.
 * @param {string} path
 */
export function fitsInURL(path) {
  return !/^\/|\/\/|(^|\/)\.\.?(\/|$)|[\p{C}\p{Z}]/u.test(path.replaceAll(" ", "_"));
}

/** Stands for a segment that does not fit in the path. That is in the query, as `~` and its position. */
const IN_QUERY = "~";

/** @param {string | number} text */
export const encode = (text) => encodeURIComponent(String(text).toWellFormed());

/** The path below the UI's root, starting with the datacenter. */
export function segments() {
  const parts = location.pathname.slice(settings.root.length).split("/").map(decode);
  return parts.map((part, index) => (part === IN_QUERY && param(IN_QUERY + index)) || part);
}

export function datacenter() {
  return segments()[0] || settings.datacenter;
}

/**
 * `query` with its question mark. True gives a parameter without a value; empty ones are left out.
 * @param {Query} query
 */
export function queryString(query) {
  const parts = Object.entries(query).flatMap(([name, value]) => {
    if (value === true) return [name];
    if (value === false || value === null || value === undefined || value === "") return [];
    return [value].flat().map((each) => `${name}=${encode(each)}`);
  });
  return parts.length ? `?${parts.join("&")}` : "";
}

/**
 * The address of a view.
 * @param {string[]} path
 * @param {Query} [query]
 */
export function to(path, query = {}, dc = datacenter()) {
  /** @type {Query} */
  const moved = {};
  const parts = [dc, ...path].map((part, index) => {
    if (fitsInURL(part) && !part.includes("/")) return encode(part); // proxies differ on %2F
    moved[IN_QUERY + index] = part;
    return IN_QUERY;
  });
  return settings.root + parts.join("/") + queryString({ ...moved, ...query });
}

/**
 * The present address with some parameters changed.
 * @param {Query} changes
 */
export function here(changes = {}) {
  const present = [...new URLSearchParams(location.search)].map(([name, value]) => [name, value || true]);
  return location.pathname + queryString({ ...Object.fromEntries(present), ...changes });
}

/** @param {string} name */
export function param(name) {
  return new URLSearchParams(location.search).get(name) ?? "";
}

/** @param {string} name */
export function hasParam(name) {
  return new URLSearchParams(location.search).has(name);
}

/**
 * Change parameters without leaving the view or adding to the history.
 * @param {Query} changes
 */
export function setParams(changes) {
  history.replaceState(null, "", here(changes));
  shown = location.href;
  navigation.dispatchEvent(new Event("query"));
}

/** @param {string} address */
export function navigate(address, { replace = false } = {}) {
  history[replace ? "replaceState" : "pushState"](null, "", address);
  arrive();
}

function arrive() {
  shown = location.href;
  navigation.dispatchEvent(new Event("navigate"));
}

/**
 * Follow the UI's own links, and the back button, without loading the page again.
 * @param {() => boolean} hasUnsaved
 * @param {(leave: () => void) => void} askToLeave Calls `leave` unless the user wants to keep what is unsaved.
 */
export function interceptLinks(hasUnsaved, askToLeave) {
  let agreed = false;
  addEventListener("beforeunload", (event) => {
    if (hasUnsaved()) event.preventDefault();
  });
  addEventListener("popstate", () => {
    if (agreed || !hasUnsaved()) {
      agreed = false;
      return arrive();
    }
    history.pushState(null, "", shown); // the browser has moved already
    askToLeave(() => {
      agreed = true;
      history.back();
    });
  });
  addEventListener("click", (event) => {
    if (event.defaultPrevented || event.button || event.metaKey || event.ctrlKey || event.shiftKey || event.altKey)
      return;
    const address = event.target instanceof Element ? event.target.closest("a")?.getAttribute("href") : null;
    if (!address?.startsWith(settings.root)) return;
    event.preventDefault();
    askToLeave(() => navigate(address));
  });
}
