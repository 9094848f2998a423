/**
 * Keeps `contact` current with two public reads, each at most once at a time. A hidden tab sends none.
 *
 * The read of the leader is the heartbeat. A client agent relays it to a server, so it can be slow while
 * the agent is well. Then the read of readiness, which the agent serves by itself, stands in for it.
 */

import { APIError, send } from "./api.js";
import { age, contact, failed, setLeader, tick, update } from "./contact.js";
import { datacenter, navigation } from "./location.js";
import { settings } from "./session.js";

/** Seconds between heartbeats while all is well, and that one may take. */
const INTERVAL = 3;
const TIMEOUT = 15;
/** Heartbeats in a row, a second apart, that find no leader. An election is over sooner. */
const MAX_MISSES = 3;
const NO_LEADER = ["no-leader", "no-servers", "unavailable", "datacenter-unreachable"];

let misses = 0;
let ticksToNext = 0;

/**
 * The body of a heartbeat's response, or its error; null after a timeout.
 * @param {string} path
 * @param {string} dc
 */
async function probe(path, dc) {
  const signal = AbortSignal.timeout(TIMEOUT * 1000);
  try {
    return (await send("GET", path, { query: { dc }, secret: "", signal })).text;
  } catch (error) {
    if (signal.aborted) return null;
    if (!(error instanceof APIError)) throw error;
    if (error.isUnanswered) failed();
    return error;
  }
}

async function checkLeader() {
  const dc = datacenter();
  const found = await probe("status/leader", dc);
  const isUnanswered = found === null || (found instanceof APIError && found.isUnanswered);
  if (isUnanswered || dc !== datacenter()) return;
  const isMissing = found instanceof APIError ? NO_LEADER.includes(found.code) : found.trim() === '""';
  misses = isMissing ? misses + 1 : 0;
  ticksToNext = isMissing ? 1 : INTERVAL;
  setLeader(misses < MAX_MISSES);
}

/**
 * `task`, which does nothing while it is already running or the tab is hidden.
 * @param {() => Promise<unknown>} task
 */
function exclusive(task) {
  let isRunning = false;
  return async () => {
    if (isRunning || document.hidden) return;
    isRunning = true;
    try {
      await task();
    } finally {
      isRunning = false;
    }
  };
}

export function startHeartbeat() {
  const beat = exclusive(checkLeader);
  const standIn = exclusive(() => probe("lictor/ready", settings.datacenter));
  setInterval(() => {
    if (document.hidden) return update();
    tick();
    if (--ticksToNext <= 0) beat();
    if (age() > INTERVAL + 1) standIn();
  }, 1000);

  contact.addEventListener("doubt", beat);
  document.addEventListener("visibilitychange", () => {
    update();
    beat();
  });
  let watched = datacenter();
  navigation.addEventListener("navigate", () => {
    if (watched === datacenter()) return;
    [watched, misses, ticksToNext] = [datacenter(), 0, 0];
    setLeader(true);
  });
  beat();
}
