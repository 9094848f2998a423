/** The agent's settings, and the user's ACL token. The token is sent only in a request header. */

/** @type {Settings} */
const given = JSON.parse(document.querySelector('meta[name="lictor-settings"]')?.getAttribute("content") ?? "");

/** This module is at `<root>assets.<hash>/core/`. A reverse proxy may have put a prefix before the agent's root. */
const root = new URL("../../", import.meta.url).pathname;
const prefix = root.endsWith(given.root) ? root.slice(0, -given.root.length) : "";

/** With the paths as the browser reaches them. */
export const settings = { ...given, root, api: prefix + given.api };

/** Clusters below different paths of one host share the storage, and must not get each other's tokens. */
const KEY = `lictor.token${settings.api.slice(0, -"/v1/".length)}`;

/** The token's secret; empty if the user has not logged in. */
export function token() {
  return sessionStorage.getItem(KEY) ?? localStorage.getItem(KEY) ?? "";
}

/**
 * @param {string} secret Empty to log out.
 * @param {boolean} [remember] Keep it for every tab and after a restart, not only for this tab.
 */
export function storeToken(secret, remember = false) {
  sessionStorage.removeItem(KEY);
  localStorage.removeItem(KEY);
  if (secret) (remember ? localStorage : sessionStorage).setItem(KEY, secret);
  announce();
}

/** Dispatches `change` when the token is another, and then `elsewhere` if another tab has made it so. */
export const session = new EventTarget();
let announced = token();

function announce() {
  if (announced === token()) return false;
  announced = token();
  return session.dispatchEvent(new Event("change"));
}

addEventListener("storage", () => announce() && session.dispatchEvent(new Event("elsewhere")));
