/** The agent's settings, and the user's ACL token. The token is sent only in a request header. */

const KEY = "lictor.token";

/** @type {Settings} */
export const settings = JSON.parse(
  document.querySelector('meta[name="lictor-settings"]')?.getAttribute("content") ?? "",
);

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
}
