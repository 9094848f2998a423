/**
 * What the page knows about its agent: when it last responded, and whether it reaches a leader.
 *
 * A frozen agent accepts connections and never responds, so only silence reveals it. `heartbeat.js`
 * makes sure that a living agent is never silent for long, and calls `tick` while the tab is visible.
 * Waiting is counted in ticks, so that the agent is not blamed for a hidden tab or a sleeping laptop.
 */

/** Seconds without a response after which what the page shows is no longer current. */
const MAX_AGE = 8;
/** Ticks for which the agent must also have had the chance to respond, before it is called lost. */
const MIN_SILENCE = 4;

/**
 * `unconfirmed`: the last response is old, but the agent has not had time for a new one.
 * @typedef {"current" | "unconfirmed" | "no-leader" | "lost"} State
 */

let respondedAt = Date.now();
let silence = 0;
let hasFailed = false;
let hasLeader = true;

/** @type {Map<AbortController, {limit: number, waited: number}>} */
const waiting = new Map();

/** Dispatches `change` with each new `state`, and `doubt` when a request has not reached the agent. */
export const contact = Object.assign(new EventTarget(), {
  state: /** @type {State} */ ("current"),
  /** The last response before `state` began, in milliseconds since the Unix epoch. */
  since: respondedAt,
});

/** Seconds since the agent's last response. The clock may have been set back. */
export const age = () => Math.abs(Date.now() - respondedAt) / 1000;

/** @returns {State} */
function assess() {
  const isOld = age() > MAX_AGE;
  if (hasFailed || (isOld && silence >= MIN_SILENCE)) return "lost";
  if (!hasLeader) return "no-leader";
  return isOld ? "unconfirmed" : "current";
}

export function update() {
  const state = assess();
  if (state === contact.state) return;
  [contact.state, contact.since] = [state, respondedAt];
  contact.dispatchEvent(new Event("change"));
}

/** Record a response of the agent, whatever its status. */
export function responded() {
  [respondedAt, silence, hasFailed] = [Date.now(), 0, false];
  for (const request of waiting.values()) request.waited = 0;
  update();
}

/** Record that a heartbeat has not reached the agent. */
export function failed() {
  hasFailed = true;
  update();
}

/** @param {boolean} isKnown */
export function setLeader(isKnown) {
  hasLeader = isKnown;
  update();
}

/** Count one second of waiting. */
export function tick() {
  silence += 1;
  for (const [controller, request] of waiting) if (++request.waited >= request.limit) controller.abort();
  update();
}

/**
 * Run `request` with a signal that ends once the agent has responded to nothing for `limit` seconds.
 * So a slow request lasts for as long as the agent lives.
 * @template T
 * @param {number} limit
 * @param {(signal: AbortSignal) => Promise<T>} request
 */
export async function unlessSilent(limit, request) {
  const controller = new AbortController();
  waiting.set(controller, { limit, waited: 0 });
  try {
    return await request(controller.signal);
  } finally {
    waiting.delete(controller);
  }
}
