/** One token, policy or role: viewing, creating, editing and deleting it. */

import { mono, tags, time } from "../../components/badges.js";
import { otherFacts } from "../../components/fields.js";
import { ifWritable, live, once } from "../../components/live.js";
import { button, code, copyButton, facts, heading, linkButton } from "../../components/page.js";
import { behindShow } from "../../components/secrets.js";
import { failure, state } from "../../components/states.js";
import { APIError, mayAccess, read } from "../../core/api.js";
import { h, replace } from "../../core/dom.js";
import { hasParam, to } from "../../core/location.js";
import { settings } from "../../core/session.js";
import * as sources from "../../core/sources.js";
import { policyEditor, roleEditor, tokenEditor } from "./editors.js";
import { aclList, GRANTS, grantsOf } from "./lists.js";
import { askToDelete, editor } from "./writes.js";

/** How the IDs of the records start that cannot be deleted. */
const BUILT_IN = "00000000-0000-0000-0000-0000000000";

/**
 * @template T
 * @typedef {object} Kind
 * @property {string} noun As in the API's paths and in commands.
 * @property {string} plural As in the UI's paths.
 * @property {(id: string) => Source<T>} source
 * @property {(record: T) => string} title
 * @property {(record: T) => Child} show
 * @property {(record?: T) => Promise<import("./editors.js").Editor>} edit
 * @property {string} consequence Of deleting one.
 */

/** @param {string | undefined} secret */
function secretOf(secret) {
  if (!secret || secret === "<hidden>") return h("span", { class: "muted" }, "Hidden: needs acl:write");
  return h("div", { class: "cluster" }, behindShow(mono(secret)), copyButton(secret));
}

/** @type {Kind<Token>} */
const TOKEN = {
  noun: "token",
  plural: "tokens",
  source: sources.token,
  title: (token) => token.Description || token.AccessorID,
  show: (token) =>
    facts(
      ["Accessor ID", mono(token.AccessorID)],
      ["Secret ID", secretOf(token.SecretID)],
      ["Grants", grantsOf(token)],
      ["Scope", token.Local ? "This datacenter" : "All datacenters"],
      token.AuthMethod && ["Auth method", token.AuthMethod],
      ["Created", time(token.CreateTime)],
      ["Expires", token.ExpirationTime ? time(token.ExpirationTime) : "Never"],
      ...otherFacts(token, [
        "AccessorID",
        "SecretID",
        "Description",
        "Local",
        "AuthMethod",
        "CreateTime",
        "ExpirationTime",
        ...GRANTS,
      ]),
    ),
  edit: tokenEditor,
  consequence: "Every program that uses this token loses its access at once.",
};

/** @type {Kind<Policy>} */
const POLICY = {
  noun: "policy",
  plural: "policies",
  source: sources.policy,
  title: (policy) => policy.Name,
  show: (policy) => [
    facts(
      ["Description", policy.Description],
      ["Datacenters", tags(policy.Datacenters) ?? "All"],
      ["ID", mono(policy.ID)],
      ...otherFacts(policy, ["ID", "Name", "Description", "Datacenters", "Rules"]),
    ),
    code("Rules", policy.Rules ?? ""),
  ],
  edit: policyEditor,
  consequence: "Every token and role that links this policy loses its permissions at once.",
};

/** @type {Kind<Role>} */
const ROLE = {
  noun: "role",
  plural: "roles",
  source: sources.role,
  title: (role) => role.Name,
  show: (role) =>
    facts(
      ["Description", role.Description],
      ["Grants", grantsOf(role)],
      ["ID", mono(role.ID)],
      ...otherFacts(role, ["ID", "Name", "Description", ...GRANTS]),
    ),
  edit: roleEditor,
  consequence: "Every token that links this role loses its permissions at once.",
};

/** @param {string} noun */
const missing = (noun) => state("Not found", `This ${noun} does not exist. It may have been deleted.`);

/**
 * The editor of the record `id` or of a new one, if the user may write it.
 * @template {ACLRecord} T
 * @param {import("./writes.js").Page} page
 * @param {Kind<T>} kind
 * @param {string} [id]
 */
async function editorIfWritable(page, kind, id) {
  if (!(await mayAccess("write", "acl", "", page.signal))) {
    return failure(new APIError(403, "Permission denied", "permission-denied"), "acl:write");
  }
  const record = id ? await read({ ...kind.source(id), missing: null }, page.signal) : undefined;
  return record === null ? missing(kind.noun) : editor(page, kind, record);
}

/**
 * @template {ACLRecord} T
 * @param {AbortSignal} signal
 * @param {Kind<T>} kind
 * @param {string} id
 */
function recordPage(signal, kind, id) {
  const { noun, plural, source, title, show } = kind;
  /** @type {import("../../components/page.js").Link[]} */
  const parents = [
    ["Access control", to(["acls"])],
    [plural.charAt(0).toUpperCase() + plural.slice(1), to(["acls", plural])],
  ];
  const [content, actions] = [h("div", { class: "stack" }), h("span")];
  /** @type {import("./writes.js").Page} */
  const page = {
    signal,
    end(outcome) {
      actions.remove();
      replace(content, outcome);
    },
  };
  if (id === "create" || hasParam("edit")) {
    const stored = id === "create" ? undefined : id;
    content.append(once(signal, "acl:write", () => editorIfWritable(page, kind, stored)));
    return [heading(`${stored ? "Edit" : "New"} ${noun}`, { parents }), content];
  }

  const offered = ifWritable(
    signal,
    ["acl", ""],
    !id.startsWith(BUILT_IN) && button("Delete", () => askToDelete(page, kind, id), "danger"),
    linkButton("Edit", to(["acls", plural, id], { edit: true }), "primary"),
  );
  const top = heading(noun.charAt(0).toUpperCase() + noun.slice(1), { parents, actions });
  /** @type {Source<T | null>} */
  const stored = { ...source(id), missing: null };
  content.append(
    live(signal, [stored], (record) => {
      if (!record) {
        offered.remove();
        return missing(noun);
      }
      if (!actions.contains(offered)) actions.append(offered);
      top.querySelector("h1")?.replaceChildren(title(record));
      return show(record);
    }),
  );
  return [top, content];
}

/** @type {View} */
export function aclRecord(signal, plural, id) {
  if (settings.aclEnabled && plural === "tokens") return recordPage(signal, TOKEN, id);
  if (settings.aclEnabled && plural === "policies") return recordPage(signal, POLICY, id);
  if (settings.aclEnabled && plural === "roles") return recordPage(signal, ROLE, id);
  return aclList(signal);
}
