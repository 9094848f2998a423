/** The fields of tokens, policies and roles, as a request body and as the flags of a command. */

import { numberedField } from "../../components/editor.js";
import { inline } from "../../components/fields.js";
import { checkbox, field, input, items, option, row, textarea } from "../../components/form.js";
import { read } from "../../core/api.js";
import { h } from "../../core/dom.js";
import { datacenter } from "../../core/location.js";
import * as sources from "../../core/sources.js";

/** @typedef {{fields: Child, body: () => object, flags: () => Query}} Editor */

/**
 * Checkboxes for policies or roles, the linked ones first.
 * @param {string} legend
 * @param {ACLLink[]} all
 * @param {ACLLink[]} [linked]
 */
function picker(legend, all, linked = []) {
  const ids = new Set(linked.map((each) => each.ID));
  const choices = all
    .toSorted((a, b) => Number(ids.has(b.ID)) - Number(ids.has(a.ID)) || a.Name.localeCompare(b.Name))
    .map(({ ID, Name }) => {
      const box = checkbox(ids.has(ID));
      return { ID, Name, box, label: option(Name, box) };
    });
  const filter = input("", {
    "aria-label": `Filter ${legend.toLowerCase()}`,
    placeholder: "Filter",
    "data-disposable": true,
    onkeydown: (/** @type {KeyboardEvent} */ event) => {
      if (event.key === "Enter") event.preventDefault(); // it would submit the form
    },
    oninput: () => {
      for (const { Name, label } of choices) label.hidden = !Name.toLowerCase().includes(filter.value.toLowerCase());
    },
  });
  const list = all.length
    ? h(
        "div",
        { class: "picker" },
        choices.map((each) => each.label),
      )
    : h("p", { class: "hint" }, "There are none yet.");
  return {
    fields: h("fieldset", {}, h("legend", {}, legend), all.length > 8 && filter, list),
    value: () => choices.filter((each) => each.box.checked).map(({ ID, Name }) => ({ ID, Name })),
  };
}

/**
 * @param {Grants} grants
 * @param {boolean} withRoles
 * @returns {Promise<Editor>}
 */
async function grantsEditor(grants, withRoles) {
  const policies = picker("Policies", await read(sources.policies), grants.Policies);
  const roles = withRoles ? picker("Roles", await read(sources.roles), grants.Roles) : null;
  const services = input(
    (grants.ServiceIdentities ?? [])
      .map((each) => [each.ServiceName, each.Datacenters?.join(",")].filter(Boolean).join(":"))
      .join(" "),
  );
  const nodes = input((grants.NodeIdentities ?? []).map((each) => `${each.NodeName}:${each.Datacenter}`).join(" "));
  const serviceWords = () => items(services.value, /\s+/);
  const nodeWords = () =>
    items(nodes.value, /\s+/).map((word) => (word.includes(":") ? word : `${word}:${datacenter()}`));
  return {
    fields: [
      row(policies.fields, roles?.fields),
      row(
        field("Service identities", services, "Separated by spaces: web api:dc1,dc2"),
        field("Node identities", nodes, "Separated by spaces: node-1:dc1"),
      ),
      grants.TemplatedPolicies &&
        h("p", { class: "hint" }, `Templated policies, kept as they are: ${inline(grants.TemplatedPolicies)}`),
    ],
    body: () => ({
      Policies: policies.value(),
      Roles: roles?.value(),
      ServiceIdentities: serviceWords().map((word) => ({
        ServiceName: word.split(":")[0],
        Datacenters: items(word.split(":")[1] ?? ""),
      })),
      NodeIdentities: nodeWords().map((word) => ({ NodeName: word.split(":")[0], Datacenter: word.split(":")[1] })),
    }),
    flags: () => ({
      "policy-name": policies.value().map((each) => each.Name),
      "role-name": roles?.value().map((each) => each.Name),
      "service-identity": serviceWords(),
      "node-identity": nodeWords(),
    }),
  };
}

/**
 * @param {Token} [token]
 * @returns {Promise<Editor>}
 */
export async function tokenEditor(token) {
  const grants = await grantsEditor(token ?? {}, true);
  const [description, lifetime, local] = [
    input(token?.Description ?? ""),
    input("", { placeholder: "Never" }),
    checkbox(false),
  ];
  return {
    fields: [
      row(
        field("Description", description),
        !token && field("Expires after", lifetime, "A duration such as 30m or 8h."),
      ),
      grants.fields,
      !token && option("Valid only in this datacenter", local),
    ],
    body: () => ({
      Description: description.value,
      ...grants.body(),
      ...(!token && { Local: local.checked, ExpirationTTL: lifetime.value || undefined }),
    }),
    flags: () => ({
      "no-merge": Boolean(token && !token.TemplatedPolicies),
      description: description.value,
      ...grants.flags(),
      local: local.checked,
      "expires-ttl": lifetime.value || undefined,
    }),
  };
}

/**
 * @param {Role} [role]
 * @returns {Promise<Editor>}
 */
export async function roleEditor(role) {
  const grants = await grantsEditor(role ?? {}, false);
  const [name, description] = [input(role?.Name ?? "", { required: true }), input(role?.Description ?? "")];
  return {
    fields: [row(field("Name", name), field("Description", description)), grants.fields],
    body: () => ({ Name: name.value, Description: description.value, ...grants.body() }),
    flags: () => ({ "no-merge": Boolean(role), name: name.value, description: description.value, ...grants.flags() }),
  };
}

/**
 * @param {Policy} [policy]
 * @returns {Promise<Editor>}
 */
export async function policyEditor(policy) {
  const [name, description] = [input(policy?.Name ?? "", { required: true }), input(policy?.Description ?? "")];
  const [rules, datacenters] = [
    textarea(policy?.Rules ?? ""),
    input((policy?.Datacenters ?? []).join(" "), { placeholder: "All" }),
  ];
  rules.placeholder = 'service_prefix "" {\n  policy = "read"\n}';
  return {
    fields: [
      row(field("Name", name), field("Description", description)),
      numberedField("Rules", rules, { hint: "HCL or JSON." }),
      field("Datacenters", datacenters),
    ],
    body: () => ({
      Name: name.value,
      Description: description.value,
      Rules: rules.value,
      Datacenters: items(datacenters.value),
    }),
    flags: () => ({
      "no-merge": Boolean(policy),
      name: name.value,
      description: description.value,
      "valid-datacenter": items(datacenters.value),
      rules: rules.value,
    }),
  };
}
