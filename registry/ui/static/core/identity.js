/** Follows what the user's token stands for, also while there is no leader. */

import { APIError, request } from "./api.js";
import { session, settings, token } from "./session.js";
import { watch } from "./watch.js";

/**
 * `recovery`: only this agent knows the secret. `missing`: the token does not exist.
 * Where no server can look it up, a token is `cached` if the agent still accepts it, and else `refused`.
 * @typedef {{kind: "token", token: Token} | {kind: "none" | "recovery" | "missing" | "cached" | "refused"} | {kind: "pending"}} Identity
 */

/** Dispatches `change` with each new `current`. */
export const identity = Object.assign(new EventTarget(), { current: /** @type {Identity} */ ({ kind: "none" }) });

/**
 * The response, or the error that the agent sent. Throws if it sent none.
 * @param {Promise<any>} response
 */
const orError = (response) =>
  response.catch((error) => {
    if (!(error instanceof APIError) || error.isUnanswered) throw error;
    return error;
  });

/**
 * Any server can find a token. If none does, the agent decides: it knows its recovery token, and
 * does not call a token missing on the word of a server that may lag.
 * @param {string} secret
 * @param {AbortSignal} [signal]
 * @returns {Promise<Identity>}
 */
export async function identify(secret, signal) {
  const dc = settings.datacenter;
  const found = await orError(request("GET", "acl/token/self", { query: { dc, stale: true }, secret, signal }));
  if (!(found instanceof APIError)) return { kind: "token", token: found };
  if (found.status < 500 && found.code !== "acl-not-found" && !found.isDenial) throw found;
  const body = [{ Resource: "node", Access: "read" }];
  const checked = await orError(request("POST", "internal/acl/authorize", { query: { dc }, body, secret, signal }));
  if (checked instanceof APIError) return { kind: checked.code === "acl-not-found" ? "missing" : "refused" };
  return { kind: found.code === "acl-not-found" && checked[0].Allow ? "recovery" : "cached" };
}

/** @param {Identity} current */
function announce(current) {
  identity.current = current;
  identity.dispatchEvent(new Event("change"));
}

export function followIdentity() {
  let login = new AbortController();
  function follow() {
    login.abort();
    login = new AbortController();
    const secret = token();
    announce(secret ? { kind: "pending" } : { kind: "none" });
    if (!secret) return;
    /** @type {Source<Identity>} */
    const source = { path: "acl/token/self", poll: 5, needs: "a token", load: (signal) => identify(secret, signal) };
    watch(source, login.signal, announce, () => {}); // the banner reports an agent that does not respond
  }
  session.addEventListener("change", follow);
  follow();
}
