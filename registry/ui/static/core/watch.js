/**
 * Follows a read of the API with blocking queries.
 *
 * A browser opens at most six HTTP/1.1 connections to a host, for all its windows together, and a
 * blocking query occupies one. So only the window that has the focus blocks, with at most three
 * queries. Further reads, and other visible windows, poll; a hidden tab reads once and then waits.
 * While the agent is lost, no read starts and none blocks, so that the heartbeat finds a free connection.
 */

import { APIError, parseExact, send, UNREACHABLE, urlOf, writes } from "./api.js";
import { contact } from "./contact.js";
import { session, token } from "./session.js";

const MAX_BLOCKING = 3;
/** Seconds: between polls, at least between two blocking queries, and at most before a retry. */
const POLL = 5;
const MIN_INTERVAL = 0.5;
const MAX_RETRY = 10;
/** Seconds after which a read is given up although the agent responds to others: its connection may be dead. */
const TIMEOUT = 65;

let blocking = 0;

/** @type {Map<string, {until: number, response: {text: string, index: string}}>} Of background sources. */
const recent = new Map();
writes.addEventListener("write", () => recent.clear());

/**
 * Ends when all that was read is in doubt: the agent or its leader went or came back, or the token is another.
 * That ends pauses and blocking queries. Other reads go on, or a slow agent would never finish one.
 */
let epoch = new AbortController();
let lastState = contact.state;

function readAgain() {
  const past = epoch;
  epoch = new AbortController();
  recent.clear();
  past.abort();
}

session.addEventListener("change", readAgain);
contact.addEventListener("change", () => {
  const isNews = lastState !== "unconfirmed" || contact.state !== "current"; // that epoch has just begun
  lastState = contact.state;
  if (isNews) readAgain();
});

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

/**
 * Wait for `seconds`, or until the user returns or writes, or `doubted` ends. It goes on while the tab is
 * hidden or the agent is lost.
 * @param {number} seconds
 * @param {AbortSignal} signal
 * @param {AbortSignal} doubted
 */
async function pause(seconds, signal, doubted) {
  if (signal.aborted) return;

  const over = new AbortController();
  let timer = 0;
  await new Promise((resolve) => {
    const wake = () => document.hidden || contact.state === "lost" || resolve(null);
    const options = { signal: over.signal };
    timer = setTimeout(wake, doubted.aborted ? 0 : seconds * 1000);
    doubted.addEventListener("abort", wake, options);
    contact.addEventListener("change", wake, options);
    signal.addEventListener("abort", resolve, options);
    addEventListener("focus", wake, options);
    document.addEventListener("visibilitychange", wake, options);
    writes.addEventListener("write", wake, options);
  });
  clearTimeout(timer);
  over.abort();
}

/**
 * A blocking query; null if the window lost the focus first, or the epoch ended.
 * @param {Source<unknown>} source
 * @param {string} index
 * @param {AbortSignal} signal
 */
async function block(source, index, signal) {
  const left = new AbortController();
  addEventListener("blur", () => left.abort(), { signal: left.signal });
  epoch.signal.addEventListener("abort", () => left.abort(), { signal: left.signal });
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

  /** @param {APIError} error */
  function fail(error) {
    [index, shown] = ["", null];
    onError(error);
  }

  const reportSilence = () => fail(new APIError(UNREACHABLE, "The agent did not respond."));
  contact.addEventListener("change", () => contact.state === "lost" && reportSilence(), { signal });

  while (!signal.aborted) {
    const [doubted, late] = [epoch.signal, AbortSignal.timeout(TIMEOUT * 1000)];
    const until = AbortSignal.any([signal, late]);
    let wait = source.poll ?? POLL;
    try {
      const response = index && mayBlock() ? await block(source, index, until) : await poll(source, until);
      if (signal.aborted) return;
      if (response) {
        if (response.text !== shown) onValue(source.exact ? parseExact(response.text) : JSON.parse(response.text));
        // After a snapshot restore the index goes back, and the next query must not block on it.
        index = Number(response.index) < Number(index) ? "" : response.index;
        shown = response.text;
        failures = 0;
        if (index && mayBlock()) wait = MIN_INTERVAL;
      }
    } catch (error) {
      if (signal.aborted) return;
      if (error instanceof APIError && error.status === 404 && source.missing !== undefined) {
        [index, shown] = ["", null];
        onValue(source.missing);
        wait = source.poll ?? POLL / 2;
      } else {
        if (error instanceof APIError) fail(error);
        else if (late.aborted) reportSilence();
        else throw error;
        // Each such read holds a connection until the agent gives up, and the leader's return ends the pause.
        const needsLeader = contact.state === "no-leader" && error instanceof APIError && error.code === "no-leader";
        wait = needsLeader ? TIMEOUT : Math.min(2 ** failures++, MAX_RETRY);
      }
    }
    await pause(wait, signal, doubted);
    if (doubted.aborted) index = "";
  }
}
