/** Requests to the agent's HTTP API. */

import { contact, responded, unlessSilent } from "./contact.js";
import { withoutPrefixes } from "./format.js";
import { datacenter, encode, fitsInURL, queryString } from "./location.js";
import { settings, token } from "./session.js";

export const UNREACHABLE = 0;
export const MISDIRECTED = 421;

/** Seconds that a request waits while the agent responds to nothing at all. */
const WRITE_SILENCE = 10;
const READ_SILENCE = 30;

const isWrite = (/** @type {string} */ method) => method === "PUT" || method === "DELETE";

export class APIError extends Error {
  /**
   * @param {number} status The HTTP status, or UNREACHABLE.
   * @param {string} message
   * @param {string} [code] The agent's error code.
   */
  constructor(status, message, code = "") {
    super(withoutPrefixes(message));
    this.status = status;
    this.code = code;
    /** Whether the request was a write that may have been applied all the same. */
    this.isUncertain = false;
  }

  /** Whether the agent sent no response. A reverse proxy may have sent one, which has no code. */
  get isUnanswered() {
    return this.status === UNREACHABLE || (this.status > 500 && !this.code);
  }

  /** Whether the request's token does not exist, as opposed to a record that the request names. */
  get isTokenMissing() {
    return this.code === "acl-not-found" && this.status === 403 && !this.message.includes("does not exist");
  }

  /** Whether ACLs deny the request. */
  get isDenial() {
    return ["permission-denied", "token-required", "token-unresolved"].includes(this.code);
  }
}

/** Dispatches `write` after each request that may have changed something. */
export const writes = new EventTarget();

/**
 * From the first segment that does not fit in a URL, the path goes into the query.
 * @param {string} path Below /v1/, not escaped.
 * @param {Query} [query]
 */
export function urlOf(path, query = {}) {
  const wanted = query.dc ?? datacenter();
  const dc = wanted === settings.datacenter ? "" : wanted;
  const parts = path.split("/");
  const unfit = parts.findIndex((part, index) => !fitsInURL(part) || (!part && index < parts.length - 1));
  const rest = unfit < 0 ? "" : parts.splice(unfit, Infinity, "(rest)").join("/");
  return settings.api + parts.map(encode).join("/") + queryString({ ...query, dc, "path-rest": rest });
}

const isPage = (/** @type {Response} */ response) => response.headers.get("Content-Type")?.startsWith("text/html");

/**
 * The error for a web page in place of the API's response, which comes from a reverse proxy.
 * @param {Response} response
 */
function notTheAPI({ status }) {
  if (status >= 500) return new APIError(status, "A proxy in front of the agent has no response from it");
  const advice = `It must forward ${settings.api} to the agent; see http_config.path_prefix`;
  const hint = [200, 404].includes(status) ? `. ${advice}` : "";
  return new APIError(MISDIRECTED, `A proxy in front of the agent answered ${status} with a page of its own${hint}`);
}

/**
 * @typedef {object} Options
 * @property {Query} [query]
 * @property {unknown} [body] Bytes, or a value to send as JSON.
 * @property {AbortSignal} [signal]
 * @property {string} [secret] Another token than the user's.
 * @property {(response: Response) => Promise<string>} [consume] Reads the body of a successful response.
 */

/**
 * Send a request, and return the response unparsed. Throws an APIError unless it succeeded.
 * @param {string} method
 * @param {string} path
 * @param {Options} [options]
 */
export async function send(method, path, options = {}) {
  try {
    return await unlessSilent(isWrite(method) ? WRITE_SILENCE : READ_SILENCE, (silent) =>
      exchange(method, path, options, silent),
    );
  } catch (error) {
    if (!(error instanceof APIError)) throw error;
    if (error.isUnanswered) contact.dispatchEvent(new Event("doubt"));
    const isInterrupted = error.isUnanswered || error.code === "unavailable";
    error.isUncertain = isInterrupted && isWrite(method) && !options.query?.["dry-run"];
    if (error.isUncertain) writes.dispatchEvent(new Event("write"));
    throw error;
  }
}

/**
 * @param {string} method
 * @param {string} path
 * @param {Options} options
 * @param {AbortSignal} silent Ends when the agent has been silent for too long.
 */
async function exchange(method, path, { query, body, signal, consume, secret = token() }, silent) {
  if (!/^[ -~]*$/.test(secret)) throw new APIError(400, "A token consists of printable ASCII characters.");
  let response;
  let text;
  try {
    response = await fetch(urlOf(path, query), {
      method,
      signal: signal ? AbortSignal.any([signal, silent]) : silent,
      headers: secret ? { "X-Consul-Token": secret } : {},
      body: body instanceof Uint8Array ? Uint8Array.from(body) : JSON.stringify(body),
      cache: "no-store",
      redirect: "error",
    });
    if (!isPage(response) && (response.ok || response.headers.has("X-Lictor-Error"))) responded();
    text = await (consume && response.ok && !isPage(response) ? consume(response) : response.text());
  } catch (error) {
    if (signal?.aborted) throw error;
    throw new APIError(UNREACHABLE, "The agent did not respond.");
  }
  if (isPage(response)) throw notTheAPI(response);
  const code = response.headers.get("X-Lictor-Error") ?? "";
  if (!response.ok) throw new APIError(response.status, text.trim() || response.statusText, code);
  const isFiltered = response.headers.get("X-Consul-Results-Filtered-By-Acls") === "true";
  return { text, index: response.headers.get("X-Consul-Index") ?? "", isFiltered };
}

/**
 * Follow a stream of JSON lines until it ends. Throws as `send`.
 * @param {string} path
 * @param {Options} options
 * @param {(value: any) => void} onLine
 */
export async function lines(path, options, onLine) {
  /** @param {Response} response */
  async function consume({ body }) {
    const reader = body?.pipeThrough(new TextDecoderStream()).getReader();
    let rest = "";
    for (let chunk = await reader?.read(); chunk && !chunk.done; chunk = await reader?.read()) {
      const complete = (rest + chunk.value).split("\n");
      rest = complete.pop() ?? "";
      for (const line of complete) onLine(JSON.parse(line));
    }
    return rest;
  }
  await send("GET", path, { ...options, consume });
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
  if (isWrite(method)) writes.dispatchEvent(new Event("write"));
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
 * Whether the user may read or write a resource. The servers decide again on the request itself.
 * @param {"read" | "write"} access
 * @param {string} resource
 * @param {string} name
 * @param {AbortSignal} signal
 * @returns {Promise<boolean>}
 */
export async function mayAccess(access, resource, name, signal) {
  if (!settings.aclEnabled) return true;
  const body = [{ Resource: resource, Segment: name, Access: access }];
  const [decision] = await request("POST", "internal/acl/authorize", { body, signal });
  return decision.Allow;
}
