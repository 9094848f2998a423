/**
 * Follows a read of the API with blocking queries.
 *
 * A browser opens at most six HTTP/1.1 connections to a host, for all its windows together, and a
 * blocking query occupies one. So only the window that has the focus blocks, with at most three
 * queries. Further reads, and other visible windows, poll; a hidden tab reads once and then waits.
 */

import { APIError, parseExact, send, UNREACHABLE, urlOf, writes } from "./api.js";
import { token } from "./session.js";

const MAX_BLOCKING = 3;
/** Seconds: between polls, at least between two blocking queries, and at most before a retry. */
const POLL = 5;
const MIN_INTERVAL = 0.5;
const MAX_RETRY = 10;

let blocking = 0;

/** @type {Map<string, {until: number, response: {text: string, index: string}}>} Of background sources. */
const recent = new Map();
writes.addEventListener("write", () => recent.clear());

/**
 * Read without blocking. The next page reuses the response of a background source until its next poll is due.
 * @param {Source<unknown>} source
 * @param {AbortSignal} signal
 */
async function poll({ path, query, load, background, poll: seconds = POLL }, signal) {
  for (const [key, { until }] of recent) if (until <= Date.now()) recent.delete(key);
  const [key, until] = [`${token()} ${urlOf(path, query)}`, Date.now() + seconds * 1000];
  const cached = background && recent.get(key);
  if (cached) return cached.response;
  const response = load
    ? { text: JSON.stringify(await load(signal)), index: "" }
    : await send("GET", path, { query, signal });
  if (background) recent.set(key, { until, response });
  return response;
}

/** Dispatches `lost` when the agent does not respond, and `restored` when it does. */
export const connection = new EventTarget();

/**
 * Wait for `seconds`, or until the user returns or writes. A hidden tab waits until it is shown.
 * @param {number} seconds
 * @param {AbortSignal} signal
 */
async function pause(seconds, signal) {
  if (signal.aborted) return;
  const over = new AbortController();
  let timer = 0;
  await new Promise((resolve) => {
    const wake = () => document.hidden || resolve(null);
    const options = { signal: over.signal };
    timer = setTimeout(wake, seconds * 1000);
    signal.addEventListener("abort", resolve, options);
    addEventListener("focus", wake, options);
    document.addEventListener("visibilitychange", wake, options);
    writes.addEventListener("write", wake, options);
  });
  clearTimeout(timer);
  over.abort();
}

/**
 * A blocking query; null if the window lost the focus first.
 * @param {Source<unknown>} source
 * @param {string} index
 * @param {AbortSignal} signal
 */
async function block(source, index, signal) {
  const left = new AbortController();
  addEventListener("blur", () => left.abort(), { signal: left.signal });
  blocking += 1;
  try {
    const query = { ...source.query, index, wait: "50s" }; // below the usual timeout of a reverse proxy
    return await send("GET", source.path, { query, signal: AbortSignal.any([signal, left.signal]) });
  } catch (error) {
    if (left.signal.aborted) return null;
    throw error;
  } finally {
    blocking -= 1;
    left.abort();
  }
}

/**
 * Call `onValue` with each new value of `source`, and `onError` with each failure, until `signal` ends.
 * @template T
 * @param {Source<T>} source
 * @param {AbortSignal} signal
 * @param {(value: T) => void} onValue
 * @param {(error: APIError) => void} onError
 */
export async function watch(source, signal, onValue, onError) {
  const mayBlock = () => !source.poll && blocking < MAX_BLOCKING && document.hasFocus();
  let index = "";
  let shown = null;
  let failures = 0;
  while (!signal.aborted) {
    let wait = source.poll ?? POLL;
    try {
      const response = index && mayBlock() ? await block(source, index, signal) : await poll(source, signal);
      if (signal.aborted) return;
      if (response) {
        // the others may have a value although the agent does not respond
        if (!source.background && !source.load) connection.dispatchEvent(new Event("restored"));
        if (response.text !== shown) onValue(source.exact ? parseExact(response.text) : JSON.parse(response.text));
        // After a snapshot restore the index goes back, and the next query must not block on it.
        index = Number(response.index) < Number(index) ? "" : response.index;
        shown = response.text;
        failures = 0;
        if (index && mayBlock()) wait = MIN_INTERVAL;
      }
    } catch (error) {
      if (signal.aborted) return;
      if (!(error instanceof APIError)) throw error;
      connection.dispatchEvent(new Event(error.status === UNREACHABLE ? "lost" : "restored"));
      [index, shown] = ["", null];
      if (error.status === 404 && source.missing !== undefined) {
        onValue(source.missing);
        wait = source.poll ?? POLL / 2;
      } else {
        onError(error);
        wait = Math.min(2 ** failures++, MAX_RETRY);
      }
    }
    await pause(wait, signal);
  }
}
