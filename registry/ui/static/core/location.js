/** The address bar holds all state of a view: its path, and search, filters and order as the query. */

import { settings } from "./session.js";

/** Dispatches `navigate` when another view must be shown, and `query` when only its query changed. */
export const navigation = new EventTarget();

/** @param {string} segment */
function decode(segment) {
  try {
    return decodeURIComponent(segment);
  } catch {
    return segment; // a stray percent sign stands for itself
  }
}

/** The path below the UI's root, starting with the datacenter. */
export function segments() {
  return location.pathname.slice(settings.root.length).split("/").map(decode);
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
    return [value].flat().map((each) => `${name}=${encodeURIComponent(each)}`);
  });
  return parts.length ? `?${parts.join("&")}` : "";
}

/**
 * The address of a view.
 * @param {string[]} path
 * @param {Query} [query]
 */
export function to(path, query = {}, dc = datacenter()) {
  return settings.root + [dc, ...path].map(encodeURIComponent).join("/") + queryString(query);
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
  navigation.dispatchEvent(new Event("query"));
}

/** @param {string} address */
export function navigate(address, { replace = false } = {}) {
  history[replace ? "replaceState" : "pushState"](null, "", address);
  navigation.dispatchEvent(new Event("navigate"));
}

/** Follow the UI's own links, and the back button, without loading the page again. */
export function interceptLinks() {
  addEventListener("popstate", () => navigation.dispatchEvent(new Event("navigate")));
  addEventListener("click", (event) => {
    if (event.defaultPrevented || event.button || event.metaKey || event.ctrlKey || event.shiftKey || event.altKey)
      return;
    const address = event.target instanceof Element ? event.target.closest("a")?.getAttribute("href") : null;
    if (!address?.startsWith(settings.root)) return;
    event.preventDefault();
    navigate(address);
  });
}
