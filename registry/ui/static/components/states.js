/** What a page shows in place of data: loading, empty, denied and failed, each with the next step. */

import { APIError, MISDIRECTED, UNREACHABLE } from "../core/api.js";
import { contact } from "../core/contact.js";
import { h } from "../core/dom.js";
import { withFullStop } from "../core/format.js";
import { identity } from "../core/identity.js";
import { here, to } from "../core/location.js";
import { settings, token } from "../core/session.js";
import { icon } from "./icons.js";
import { code, link, linkButton } from "./page.js";

export const loading = () => h("p", { class: "loading", "aria-busy": "true" }, "Loading…");

/**
 * @param {string} title
 * @param {Child} advice
 * @param {...Child} more
 */
export function state(title, advice, ...more) {
  return h("div", { class: "card state" }, h("h2", {}, title), h("p", {}, advice), more);
}

/**
 * Nothing is there, or the token sees nothing: the API does not reveal which.
 * @param {string} title
 * @param {Child} advice
 * @param {string} [command]
 */
export function empty(title, advice, command) {
  const hidden = token()
    ? "Your token may also lack the permission to see them. "
    : "ACLs may hide them until you log in. ";
  return state(
    title,
    advice,
    command && code("Command", command),
    settings.aclEnabled && h("p", {}, hidden, loginLink(token() ? "Use another token" : "Log in")),
  );
}

/** @param {string} text */
function loginLink(text) {
  return linkButton(text, to(["login"], { next: here() }), "small");
}

/**
 * @param {Tone} tone
 * @param {...Child} content
 */
export function notice(tone, ...content) {
  return h(
    "div",
    { class: `notice ${tone}`, role: tone === "bad" ? "alert" : "status" },
    icon(tone),
    h("div", {}, content),
  );
}

/**
 * Why a read failed, and what to do.
 * @param {unknown} error
 * @param {string} needs The permission that it needs.
 */
export function failure(error, needs) {
  if (!(error instanceof APIError)) throw error;
  if (error.status === UNREACHABLE) {
    return state("The agent does not respond", "Check that it is running, and that you can reach its HTTP port.");
  }
  if (error.status === MISDIRECTED) return state("The API is not reachable", `${error.message}.`);
  if (identity.current.kind === "recovery" && (error.isTokenMissing || error.isDenial)) {
    const advice = "An agent's recovery token shows only the gossip members and the doctor.";
    return state("Access denied", `${advice} This needs a token with ${needs}.`, loginLink("Use another token"));
  }
  if (error.isTokenMissing) {
    const advice = "Your token was deleted, has expired, or is not valid in this datacenter.";
    return state("Token not found", advice, loginLink("Log in"));
  }
  if (error.code === "acl-not-found") return state("Not found", "The record does not exist. It may have been deleted.");
  if (error.isDenial && identity.current.kind === "refused" && contact.state === "no-leader") {
    return state("Your token cannot be checked", "This agent does not know it, and reaches no leader that does.");
  }
  if (error.isDenial) {
    return state(
      "Access denied",
      `This needs a token with ${needs}.`,
      loginLink(token() ? "Use another token" : "Log in"),
    );
  }
  if (error.code === "no-leader" || error.code === "no-servers") {
    const advice = [
      "Start a majority of the servers, and check that they reach each other. The ",
      link("doctor", to(["doctor"])),
      " shows what this agent sees of them.",
    ];
    return state("The cluster has no leader", advice);
  }
  if (error.code === "datacenter-unreachable") {
    const home = linkButton(`Go to ${settings.datacenter}`, to(["services"], {}, settings.datacenter));
    const advice =
      "Check its name, and that its servers have joined the WAN pool. Some pages are served only by its own agents.";
    return state("Datacenter not reachable", advice, home);
  }
  return state(error.status === 404 ? "Not found" : "The request failed", `${inWords(error)} (HTTP ${error.status})`);
}

/**
 * An error as a sentence. The agent's message is not capitalized: it may begin with a name.
 * @param {Error} error
 */
export function inWords(error) {
  const isOfAgent = error instanceof APIError && error.code;
  return withFullStop(isOfAgent ? `The agent reports: ${error.message}` : error.message);
}

/**
 * Why a write failed. What the user entered stays in the form.
 * @param {unknown} error
 */
export function writeFailure(error) {
  if (!(error instanceof Error)) throw error;
  return notice("bad", error instanceof APIError ? whyNotWritten(error) : error.message);
}

/** @param {APIError} error */
function whyNotWritten(error) {
  if (error.isUncertain) {
    const cause = error.isUnanswered ? "The agent did not respond" : `The request was interrupted (${error.message})`;
    return `${cause}, so the change may or may not have been made. Check before you try again.`;
  }
  if (error.code === "no-leader")
    return "The cluster has no leader, so nothing was changed. Try again when it has one.";
  if (error.isTokenMissing && identity.current.kind === "missing") {
    return "Your token was deleted or has expired, so nothing was changed. Log in again.";
  }
  const advice = error.isDenial ? " Your token may not make this change; log in with one that has write access." : "";
  return inWords(error) + advice;
}
