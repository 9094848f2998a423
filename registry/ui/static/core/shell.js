/** The shell commands that do what an edit does. Pasting one never runs a part of a name or value. */

import { urlOf } from "./api.js";
import { datacenter, fitsInURL } from "./location.js";
import { settings } from "./session.js";

/** Characters that a terminal would act on or hide. */
const UNPRINTABLE = /(?![\n ])[\p{C}\p{Z}]/u;

/**
 * `word` as one argument, for bash and zsh. As `lictor.shell.quote`, but line breaks and backticks stay readable.
 * @param {string} word
 */
export function quote(word) {
  if (/^[\w@%+:,./-][\w@%+=:,./-]*$/.test(word)) return word;
  if (word.includes("\0")) return quote(word.replaceAll("\0", "\\x00")); // a shell would cut the word there
  if (!UNPRINTABLE.test(word)) return `'${word.replaceAll("'", "'\\''")}'`;
  const escaped = [...word].map((character) =>
    UNPRINTABLE.test(character) || "'\\!".includes(character)
      ? [...new TextEncoder().encode(character)].map((byte) => `\\x${byte.toString(16).padStart(2, "0")}`).join("")
      : character,
  );
  return `$'${escaped.join("")}'`;
}

/**
 * A `lictor` command line. A flag that is true has no value; one that is false or undefined is left out.
 * @param {string} command
 * @param {Query} flags
 * @param {...string} args
 */
export function lictor(command, flags, ...args) {
  /** @type {Query} */
  const all = { datacenter: datacenter() !== settings.datacenter && datacenter(), ...flags };
  const options = Object.entries(all).flatMap(([name, value]) => {
    if (value === true) return [`-${name}`];
    if (value === false || value === null || value === undefined) return [];
    return [value].flat().map((each) => `-${name}=${quote(String(each))}`);
  });
  const end = args.length && /^-./s.test(args[0]) ? ["--"] : [];
  return ["lictor", command, ...options, ...end, ...args.map(quote)].join(" ");
}

/**
 * `command` with `text` on its standard input.
 * @param {string} text
 * @param {string} command
 */
export function piped(text, command) {
  return `printf %s ${quote(text)} | ${command}`;
}

/**
 * For a request that no `lictor` command makes.
 * @param {string} method
 * @param {string} path
 * @param {unknown} [body]
 * @param {Query} [query]
 */
export function curl(method, path, body, query) {
  const header = settings.aclEnabled ? ' -H "X-Consul-Token: $LICTOR_HTTP_TOKEN"' : "";
  const data = body === undefined ? "" : ` --data ${quote(JSON.stringify(body))}`;
  return `curl -X ${method}${header}${data} ${quote(location.origin + urlOf(path, query))}`;
}

/**
 * `command`, or else the request itself if its path has a name that `lictor` cannot put into a URL.
 * @param {string} command
 * @param {string} method
 * @param {string} path
 * @param {Query} [query]
 */
export const orCurl = (command, method, path, query) =>
  fitsInURL(path) ? command : curl(method, path, undefined, query);
