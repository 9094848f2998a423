/** Requests to the agent's HTTP API. */

import { datacenter, queryString } from "./location.js";
import { settings, token } from "./session.js";

export const UNREACHABLE = 0;

export class APIError extends Error {
  /**
   * @param {number} status The HTTP status, or UNREACHABLE.
   * @param {string} message
   */
  constructor(status, message) {
    super(message);
    this.status = status;
  }
}

/** Dispatches `write` after each request that may have changed something. */
export const writes = new EventTarget();

/**
 * Whether `path` can be part of a URL. Browsers and the agent resolve `..` and `//`, even when they
 * are escaped, so the request would reach another key or route; the agent refuses unprintable text.
 * @param {string} path
 */
export function fitsInURL(path) {
  return !/^\/|\/\/|(^|\/)\.\.?(\/|$)|[\p{C}\p{Z}]/u.test(path.replaceAll(" ", "_"));
}

/**
 * @param {string} path Below /v1/, not escaped.
 * @param {Query} [query]
 */
export function urlOf(path, query = {}) {
  const dc = datacenter() === settings.datacenter ? "" : datacenter();
  return `/v1/${path.split("/").map(encodeURIComponent).join("/")}${queryString({ ...query, dc })}`;
}

/**
 * @typedef {object} Options
 * @property {Query} [query]
 * @property {unknown} [body] Bytes, or a value to send as JSON.
 * @property {AbortSignal} [signal]
 * @property {string} [secret] Another token than the user's.
 */

/**
 * Send a request, and return the response unparsed. Throws an APIError unless it succeeded.
 * @param {string} method
 * @param {string} path
 * @param {Options} [options]
 */
export async function send(method, path, { query, body, signal, secret = token() } = {}) {
  if (!fitsInURL(path)) throw new APIError(400, "This name cannot be part of a URL.");
  if (!/^[ -~]*$/.test(secret)) throw new APIError(400, "A token consists of printable ASCII characters.");
  let response;
  let text;
  try {
    response = await fetch(urlOf(path, query), {
      method,
      signal,
      headers: secret ? { "X-Consul-Token": secret } : {},
      body: body instanceof Uint8Array ? Uint8Array.from(body) : JSON.stringify(body),
      cache: "no-store",
      redirect: "error",
    });
    text = await response.text();
  } catch (error) {
    if (signal?.aborted) throw error;
    throw new APIError(UNREACHABLE, "The agent did not respond.");
  }
  if (!response.ok) throw new APIError(response.status, text.trim() || response.statusText);
  return { text, index: response.headers.get("X-Consul-Index") ?? "" };
}

/**
 * Parse JSON. Integers above 2^53 become raw JSON, which JSON.stringify writes back unchanged.
 * @param {string} text
 * @returns {any}
 */
export function parseExact(text) {
  return JSON.parse(text, (_, value, context) =>
    Number.isInteger(value) && !Number.isSafeInteger(value) ? JSON.rawJSON(context.source) : value,
  );
}

/**
 * Send a request, and return the response's JSON.
 * @param {string} method
 * @param {string} path
 * @param {Options} [options]
 * @returns {Promise<any>}
 */
export async function request(method, path, options) {
  const { text } = await send(method, path, options);
  if (method === "PUT" || method === "DELETE") writes.dispatchEvent(new Event("write"));
  return text ? parseExact(text) : null;
}

/**
 * Read a source once.
 * @template T
 * @param {Source<T>} source
 * @param {AbortSignal} [signal]
 * @returns {Promise<T>}
 */
export async function read(source, signal) {
  try {
    return await request("GET", source.path, { query: source.query, signal });
  } catch (error) {
    if (error instanceof APIError && error.status === 404 && source.missing !== undefined) return source.missing;
    if (error instanceof APIError && source.fallback !== undefined) return source.fallback;
    throw error;
  }
}

/**
 * Whether the user may write a resource. The servers decide again on the write itself.
 * @param {string} resource
 * @param {string} name
 * @param {AbortSignal} signal
 * @returns {Promise<boolean>}
 */
export async function mayWrite(resource, name, signal) {
  if (!settings.aclEnabled) return true;
  const body = [{ Resource: resource, Segment: name, Access: "write" }];
  const [decision] = await request("POST", "internal/acl/authorize", { body, signal });
  return decision.Allow;
}
