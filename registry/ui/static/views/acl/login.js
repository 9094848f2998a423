/** Logging in with a token or through an auth method, and logging out. */

import { mono, time } from "../../components/badges.js";
import { checkbox, field, form, input, option, row, toast } from "../../components/form.js";
import { once } from "../../components/live.js";
import { button, facts, heading, section } from "../../components/page.js";
import { notice, writeFailure } from "../../components/states.js";
import { APIError, read, request } from "../../core/api.js";
import { h, replace } from "../../core/dom.js";
import { navigate, param, to } from "../../core/location.js";
import { settings, storeToken, token } from "../../core/session.js";
import { lictor } from "../../core/shell.js";
import * as sources from "../../core/sources.js";
import { disabled, grantsOf } from "./lists.js";

/** Holds the accessor of the token that a login here created, and that logging out deletes. */
const CREATED = "lictor.login";

/**
 * @param {Token} own
 * @param {boolean} remember
 */
function enter(own, remember) {
  storeToken(own.SecretID ?? "", remember);
  toast("Logged in");
  navigate(
    param("next").startsWith(settings.root) && !param("next").startsWith("//") ? param("next") : to(["services"]),
    { replace: true },
  );
}

function withToken() {
  const [secret, remember] = [input("", { type: "password", required: true }), checkbox(false)];
  async function submit() {
    try {
      enter(await request("GET", "acl/token/self", { secret: secret.value.trim() }), remember.checked);
    } catch (error) {
      if (error instanceof APIError && error.status === 403)
        throw new Error("There is no such token. Enter its secret ID, not its accessor ID.");
      throw error;
    }
  }
  const hint = [
    "Its secret ID. The first token is in ",
    mono("operator.env"),
    " after ",
    mono("lictor init"),
    "; otherwise ",
    mono("lictor acl bootstrap"),
    " creates it.",
  ];
  return form({
    fields: [field("Token", secret, hint), option("Stay logged in, also in other tabs", remember)],
    action: "Log in",
    disposable: true,
    submit,
  });
}

function withAuthMethod() {
  const [method, bearer] = [input("", { required: true }), input("", { type: "password", required: true })];
  async function submit() {
    /** @type {Token} */
    const own = await request("POST", "acl/login", {
      secret: "",
      body: { AuthMethod: method.value, BearerToken: bearer.value.trim() },
    });
    sessionStorage.setItem(CREATED, own.AccessorID);
    enter(own, false);
  }
  return form({
    fields: row(
      field("Auth method", method),
      field("Bearer token", bearer, "A JWT, or a Kubernetes service account token."),
    ),
    action: "Log in with auth method",
    disposable: true,
    command: () => lictor("login", { method: method.value, "bearer-token-file": "jwt", "token-sink-file": "token" }),
    submit,
  });
}

async function account() {
  const own = await read(sources.ownToken);
  const problem = h("div", { class: "stack" });
  async function logOut() {
    try {
      if (own && own.AccessorID === sessionStorage.getItem(CREATED)) await request("POST", "acl/logout");
      storeToken("");
      navigate(to(["login"]), { replace: true });
    } catch (error) {
      storeToken("");
      replace(problem, notice("warn", "You are logged out, but the token could not be deleted."), writeFailure(error));
    }
  }
  return [
    own
      ? facts(
          ["Token", own.Description],
          ["Accessor ID", mono(own.AccessorID)],
          ["Grants", grantsOf(own)],
          ["Expires", own.ExpirationTime ? time(own.ExpirationTime) : "Never"],
        )
      : notice("warn", "Your token could not be read. It may have been deleted, or have expired."),
    problem,
    h("div", {}, button("Log out", logOut)),
  ];
}

/** Whether the visitor has no token, and may read nothing without one. In doubt, the pages tell. */
export async function seesNothing() {
  if (!settings.aclEnabled || token()) return false;
  /** @type {(path: string, query: Query) => Promise<boolean>} */
  const isEmpty = (path, query) =>
    request("GET", path, { query }).then(
      (found) => !Object.keys(found ?? {}).length,
      (error) => [403, 404].includes(error.status),
    );
  const body = ["operator", "acl", "mesh", "key", "service"].map((Resource) => ({ Resource, Access: "read" }));
  const answers = await Promise.all([
    isEmpty("catalog/services", {}),
    isEmpty("catalog/nodes", { limit: 1 }),
    isEmpty("kv/", { keys: true, separator: "/", limit: 1 }),
    request("POST", "internal/acl/authorize", { body }).then(
      (decisions) => !decisions.some((/** @type {{Allow: boolean}} */ each) => each.Allow),
      () => false,
    ),
  ]);
  return answers.every(Boolean) && !token();
}

/** @type {View} */
export function login(signal) {
  if (!settings.aclEnabled) return [heading("Log in"), disabled()];
  return [
    heading(token() ? "Your token" : "Log in"),
    token() && once(signal, "a token", account),
    section(token() ? "Use another token" : "With a token", withToken()),
    section("With an auth method", withAuthMethod()),
  ];
}
