/** One token, policy or role: viewing, creating, editing and deleting it. */

import { mono, tags, time } from "../../components/badges.js";
import { conflict } from "../../components/diff.js";
import { otherFacts } from "../../components/fields.js";
import { cancelTo, confirm, form, toast } from "../../components/form.js";
import { ifWritable, live, once } from "../../components/live.js";
import { button, code, copyButton, facts, heading, linkButton } from "../../components/page.js";
import { behindShow } from "../../components/secrets.js";
import { read, request } from "../../core/api.js";
import { h } from "../../core/dom.js";
import { hasParam, navigate, to } from "../../core/location.js";
import { settings } from "../../core/session.js";
import { curl, lictor } from "../../core/shell.js";
import * as sources from "../../core/sources.js";
import { policyEditor, roleEditor, tokenEditor } from "./editors.js";
import { aclList, GRANTS, grantsOf } from "./lists.js";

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

/**
 * The fields of `record` that `draft` has, as text for a diff.
 * @param {object} record
 * @param {object} draft
 */
function asText(record, draft) {
  const line = (/** @type {string} */ name) => {
    const value = Reflect.get(record, name) ?? [];
    return `${name}: ${typeof value === "string" ? value : JSON.stringify(value)}`;
  };
  return Object.keys(draft).map(line).join("\n");
}

/**
 * @template {{ModifyIndex: number}} T
 * @param {Kind<T>} kind
 * @param {string} [id]
 * @param {T} [record]
 */
async function editor({ noun, plural, source, edit }, id, record) {
  const { fields, body, flags } = await edit(record);
  const path = id ? `acl/${noun}/${id}` : `acl/${noun}`;
  let seen = record;
  const whole = () => ({ ...seen, ...body(), SecretID: undefined, Hash: undefined });

  async function submit() {
    if (id) {
      // The ACL API has no check-and-set, so this misses only a write in the next milliseconds.
      const [before, now] = [seen, await read(source(id))];
      seen = now;
      if (now.ModifyIndex !== before?.ModifyIndex) return conflict(asText(now, body()), asText(body(), body()));
    }
    const saved = await request("PUT", path, { body: whole() });
    toast(`Saved the ${noun}`);
    return navigate(to(["acls", plural, saved.AccessorID ?? saved.ID]), { replace: true });
  }

  const hasFlags = () => !(seen && "TemplatedPolicies" in seen);
  const command = () =>
    hasFlags() ? lictor(`acl ${noun} ${id ? "update" : "create"}`, { id, ...flags() }) : curl("PUT", path, whole());
  return form({ fields, action: "Save", command, submit, cancel: cancelTo(to(["acls", plural, ...(id ? [id] : [])])) });
}

/**
 * @template {{ModifyIndex: number}} T
 * @param {AbortSignal} signal
 * @param {Kind<T>} kind
 * @param {string} id
 */
function page(signal, kind, id) {
  const { noun, plural, source, title, show, consequence } = kind;
  /** @type {import("../../components/page.js").Link[]} */
  const parents = [
    ["Access control", to(["acls"])],
    [plural.charAt(0).toUpperCase() + plural.slice(1), to(["acls", plural])],
  ];
  if (id === "create") return [heading(`New ${noun}`, { parents }), once(signal, "acl:write", () => editor(kind))];
  if (hasParam("edit"))
    return [
      heading(`Edit ${noun}`, { parents }),
      once(signal, "acl:write", async () => editor(kind, id, await read(source(id), signal))),
    ];

  const askToDelete = () =>
    confirm(signal, `Delete this ${noun}?`, {
      detail: consequence,
      command: lictor(`acl ${noun} delete`, { id }),
      action: "Delete",
      async submit() {
        await request("DELETE", `acl/${noun}/${id}`);
        toast(`Deleted the ${noun}`);
        navigate(to(["acls", plural]));
      },
    });
  const actions = ifWritable(
    signal,
    ["acl", ""],
    button("Delete", askToDelete, "danger"),
    linkButton("Edit", to(["acls", plural, id], { edit: true }), "primary"),
  );
  const top = heading(noun.charAt(0).toUpperCase() + noun.slice(1), { parents, actions });
  return [
    top,
    live(signal, [source(id)], (record) => {
      top.querySelector("h1")?.replaceChildren(title(record));
      return show(record);
    }),
  ];
}

/** @type {View} */
export function aclRecord(signal, plural, id) {
  if (settings.aclEnabled && plural === "tokens") return page(signal, TOKEN, id);
  if (settings.aclEnabled && plural === "policies") return page(signal, POLICY, id);
  if (settings.aclEnabled && plural === "roles") return page(signal, ROLE, id);
  return aclList(signal);
}
