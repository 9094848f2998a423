/** The keys whose locks are held. */

import { send } from "../../core/api.js";
import { queryString } from "../../core/location.js";
import { orUnavailable } from "../../core/sources.js";

/** @typedef {{Locks: {Key: string, Session: string}[], Omitted: number, isFiltered: boolean}} Locks */

const PATH = "lictor/kv/locks";

/**
 * `isFiltered` is whether ACLs hid some keys.
 * @param {Query} query
 * @param {AbortSignal} signal
 * @returns {Promise<Locks>}
 */
export async function readLocks(query, signal) {
  const { text, isFiltered } = await send("GET", PATH, { query, signal });
  return { ...JSON.parse(text), isFiltered };
}

/** @param {Query} query */
export const locks = (query) => orUnavailable(PATH + queryString(query), (signal) => readLocks(query, signal));
