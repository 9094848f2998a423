/** Parts of a page that wait for the API, and those that follow it. */

import { mayAccess } from "../core/api.js";
import { contact } from "../core/contact.js";
import { h, patch, replace } from "../core/dom.js";
import { withFullStop } from "../core/format.js";
import { identity } from "../core/identity.js";
import { navigation } from "../core/location.js";
import { session } from "../core/session.js";
import { watch } from "../core/watch.js";
import { narrow } from "./diagram.js";
import { failure, loading, notice } from "./states.js";

/** Dispatches `redraw` when something that views show besides their sources has arrived. */
export const views = new EventTarget();
for (const source of [contact, identity]) {
  source.addEventListener("change", () => views.dispatchEvent(new Event("redraw")));
}

/**
 * An element that shows `render` of the sources' values, again whenever a value or the query changes.
 * @template {unknown[]} T
 * @param {AbortSignal} signal
 * @param {[...{[K in keyof T]: Source<T[K]>}]} sources
 * @param {(...values: T) => Child} render
 */
export function live(signal, sources, render) {
  const [status, content] = [h("div", { class: "stack" }), h("div", { class: "stack" }, loading())];
  /** @type {unknown[]} */
  const values = sources.map((source) => (source.background ? source.fallback : undefined));
  /** @type {(import("../core/api.js").APIError | null)[]} */
  const errors = sources.map(() => null);

  function draw() {
    const failed = errors.findIndex(Boolean);
    const error = errors[failed];
    const complete = !values.includes(undefined);
    // While the cluster is in trouble, the last data is worth more than an error alone.
    const stale = error && complete && (error.isUnanswered || error.status === 429 || error.status >= 500);
    const hasBanner = contact.state === "lost" || contact.state === "no-leader";
    const reason = stale && !hasBanner && withFullStop(error.message);
    patch(status, reason && notice("warn", `This data may be out of date: ${reason} Retrying.`));
    content.classList.toggle("stale", Boolean(stale));
    if (error && !stale) patch(content, failure(error, sources[failed].needs));
    else if (complete) patch(content, render(.../** @type {T} */ (values)));
  }

  for (const [index, source] of sources.entries()) {
    const onValue = (/** @type {unknown} */ value) => {
      [values[index], errors[index]] = [value, null];
      draw();
    };
    watch(source, signal, onValue, (error) => {
      if (source.fallback === undefined) errors[index] = error;
      else values[index] ??= source.fallback;
      draw();
    });
  }
  if (sources.every((source) => source.background)) draw();
  navigation.addEventListener("query", draw, { signal });
  views.addEventListener("redraw", draw, { signal });
  narrow.addEventListener("change", draw, { signal });
  return h("div", { class: "stack" }, status, content);
}

/**
 * An element that shows what `build` returns, again whenever a change of the query changes `input`.
 * @template T
 * @param {AbortSignal} signal
 * @param {() => T} input
 * @param {(signal: AbortSignal, input: T) => Child} build
 */
export function following(signal, input, build) {
  const element = h("div", { class: "stack" });
  let visit = new AbortController();
  let shown = "";

  function show() {
    if (shown === JSON.stringify(input())) return;
    shown = JSON.stringify(input());
    visit.abort();
    visit = new AbortController();
    replace(element, build(AbortSignal.any([signal, visit.signal]), input()));
  }

  navigation.addEventListener("query", show, { signal });
  show();
  return element;
}

/**
 * An element that shows the result of `build` once. Forms use it: a live update must not reset them.
 * @param {AbortSignal} signal
 * @param {string} needs The permission that `build` needs.
 * @param {() => Promise<Child>} build
 */
export function once(signal, needs, build) {
  const element = h("div", { class: "stack" }, loading());
  build().then(
    (content) => replace(element, content),
    (error) => signal.aborted || replace(element, failure(error, needs)),
  );
  return element;
}

/** @type {Map<string, boolean>} The decisions of `isWritable` for this page and token. */
const writable = new Map();
navigation.addEventListener("navigate", () => writable.clear());
session.addEventListener("change", () => writable.clear());

/**
 * Whether the user may write the resource, for a row that `live` draws. It is false until the agent
 * has decided, and the page is then drawn again.
 * @type {(signal: AbortSignal, resource: string, name: string) => boolean}
 */
export function isWritable(signal, resource, name) {
  const key = `${resource} ${name}`;
  if (!writable.has(key)) {
    writable.set(key, false);
    mayOffer(signal, resource, name).then((allowed) => {
      if (signal.aborted) return;
      writable.set(key, allowed);
      views.dispatchEvent(new Event("redraw"));
    });
  }
  return Boolean(writable.get(key));
}

/**
 * If the permission is unknown for another reason than the token, the write itself decides.
 * @type {(signal: AbortSignal, resource: string, name: string) => Promise<boolean>}
 */
const mayOffer = (signal, resource, name) =>
  mayAccess("write", resource, name, signal).catch((error) => !error.isTokenMissing);

/**
 * `actions` if the user may write the resource, or else a note that names the missing permission.
 * @param {AbortSignal} signal
 * @param {[resource: string, name: string]} permission
 * @param {...Child} actions
 */
export function ifWritable(signal, [resource, name], ...actions) {
  const element = h("span", { class: "cluster" });
  const note = h("span", { class: "badge plain" }, `Read-only: needs ${resource}:write`);
  /** @type {boolean | undefined} */
  let offered;
  async function check() {
    const allowed = await mayOffer(signal, resource, name);
    if (allowed !== offered) replace(element, allowed ? actions : note);
    offered = allowed;
  }
  identity.addEventListener("change", check, { signal });
  check();
  return element;
}
