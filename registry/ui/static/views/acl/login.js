/** Logging in with a token or through an auth method, and logging out. */

import { mono, time } from "../../components/badges.js";
import { checkbox, field, form, input, option, row, toast } from "../../components/form.js";
import { button, facts, heading, section } from "../../components/page.js";
import { inWords, loading, notice, writeFailure } from "../../components/states.js";
import { APIError, request } from "../../core/api.js";
import { contact } from "../../core/contact.js";
import { h, patch, replace } from "../../core/dom.js";
import { identify, identity } from "../../core/identity.js";
import { navigate, param, to } from "../../core/location.js";
import { settings, storeToken, token } from "../../core/session.js";
import { lictor } from "../../core/shell.js";
import { disabled, grantsOf } from "./lists.js";

/** Holds the accessor of the token that a login here created, and that logging out deletes. */
const CREATED = "lictor.login";

const REFUSALS = {
  missing: "There is no such token. Enter its secret ID, not its accessor ID.",
  refused:
    "The token cannot be checked, because the servers that know it cannot be reached. Without them, only a token that this agent has seen works, or its agent_recovery token.",
};

/**
 * @param {string} secret
 * @param {boolean} remember
 * @param {boolean} [isRecovery] Such a token sees nothing on most pages.
 */
function enter(secret, remember, isRecovery = false) {
  storeToken(secret, remember);
  toast("Logged in");
  const next = param("next");
  const isUsable = next.startsWith(settings.root) && !next.startsWith("//") && !isRecovery;
  const start = isRecovery || contact.state === "no-leader" ? "servers" : "services";
  navigate(isUsable ? next : to([start]), { replace: true });
}

function withToken() {
  const [secret, remember] = [input("", { type: "password", required: true }), checkbox(false)];
  async function submit() {
    const given = secret.value.trim();
    if (!given) throw new Error("Enter a token.");
    const { kind } = await identify(given);
    if (kind === "missing" || kind === "refused") throw new Error(REFUSALS[kind]);
    enter(given, remember.checked, kind === "recovery");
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
    const body = { AuthMethod: method.value.trim(), BearerToken: bearer.value.trim() };
    /** @type {Token} */
    const created = await request("POST", "acl/login", { secret: "", body }).catch((error) => {
      // The advice for a denial is about the user's token, and there is none yet.
      if (error instanceof APIError) throw new Error(`Not logged in. ${inWords(error)}`);
      throw error;
    });
    sessionStorage.setItem(CREATED, created.AccessorID);
    enter(created.SecretID ?? "", false);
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

/** @param {import("../../core/identity.js").Identity} found */
function describe(found) {
  if (found.kind === "token") {
    const { Description, AccessorID, ExpirationTime } = found.token;
    return facts(
      ["Token", Description],
      ["Accessor ID", mono(AccessorID)],
      ["Grants", grantsOf(found.token)],
      ["Expires", ExpirationTime ? time(ExpirationTime) : "Never"],
    );
  }
  if (found.kind === "missing") return notice("bad", "Your token was deleted, or has expired.");
  if (found.kind === "recovery") {
    return notice("info", "This is the agent's recovery token. It shows the gossip members and the doctor.");
  }
  return notice("warn", "Your token cannot be checked now, because the servers that know it cannot be reached.");
}

/** @param {AbortSignal} signal */
function account(signal) {
  const problem = h("div", { class: "stack" });
  const details = h("div", { class: "stack" });
  async function logOut() {
    const { current } = identity;
    try {
      const isCreated = current.kind === "token" && current.token.AccessorID === sessionStorage.getItem(CREATED);
      if (isCreated) await request("POST", "acl/logout");
      storeToken("");
      navigate(to(["login"]), { replace: true });
    } catch (error) {
      storeToken("");
      replace(problem, notice("warn", "You are logged out, but the token could not be deleted."), writeFailure(error));
    }
  }
  function show() {
    const { current } = identity;
    const actions = h("div", {}, button("Log out", logOut));
    if (current.kind === "none") patch(details);
    else patch(details, current.kind === "pending" ? loading() : describe(current), actions);
  }
  identity.addEventListener("change", show, { signal });
  show();
  return [problem, details];
}

/** Whether the visitor has no token, and may read nothing without one. In doubt it is false. */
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
    token() && account(signal),
    section(token() ? "Use another token" : "With a token", withToken()),
    section("With an auth method", withAuthMethod()),
  ];
}
