/** The lists of tokens, policies and roles. */

import { badge, mono, tags, time } from "../../components/badges.js";
import { inline } from "../../components/fields.js";
import { ifWritable, live } from "../../components/live.js";
import { code, heading, link, linkButton, tabs } from "../../components/page.js";
import { state } from "../../components/states.js";
import { matching, results, sortBy, toolbar } from "../../components/table.js";
import { h } from "../../core/dom.js";
import { to } from "../../core/location.js";
import { settings } from "../../core/session.js";
import * as sources from "../../core/sources.js";

export function disabled() {
  const configuration = 'acl {\n  enabled        = true\n  default_policy = "deny"\n}';
  const advice = [
    "Anyone who reaches an agent may read and write everything. Enable ACLs on every agent, then run ",
    mono("lictor acl bootstrap"),
    ".",
  ];
  return state("ACLs are disabled", advice, code("Agent configuration", configuration));
}

/** The fields that `grantsOf` shows. */
export const GRANTS = ["Policies", "Roles", "ServiceIdentities", "NodeIdentities", "TemplatedPolicies"];

/** @param {Grants} grants */
export function grantsOf({
  Policies = [],
  Roles = [],
  ServiceIdentities = [],
  NodeIdentities = [],
  TemplatedPolicies = [],
}) {
  const linked = (/** @type {string} */ kind, /** @type {string} */ prefix) => (/** @type {ACLLink} */ each) =>
    h("a", { class: "tag", href: to(["acls", kind, each.ID]) }, prefix + each.Name);
  /** @type {(text: string, rest: object) => string} */
  const described = (text, rest) => (inline(rest) ? `${text} (${inline(rest)})` : text);
  const others = [
    ...ServiceIdentities.map(({ ServiceName, ...rest }) => described(`service: ${ServiceName}`, rest)),
    ...NodeIdentities.map(({ NodeName, ...rest }) => described(`node: ${NodeName}`, rest)),
    ...TemplatedPolicies.map(({ TemplateName, TemplateID, ...rest }) => described(`template: ${TemplateName}`, rest)),
  ];
  if (!Policies.length && !Roles.length && !others.length) return null;
  return h(
    "span",
    { class: "cluster" },
    Policies.map(linked("policies", "")),
    Roles.map(linked("roles", "role: ")),
    tags(others, Infinity),
  );
}

/** @param {Grants} grants */
const grantNames = (grants) => [
  ...[...(grants.Policies ?? []), ...(grants.Roles ?? [])].map((each) => each.Name),
  ...(grants.ServiceIdentities ?? []).map((each) => each.ServiceName),
];

/** @type {View} */
const tokens = (signal) =>
  live(signal, [sources.tokens], (all) =>
    results(
      ["token", "tokens"],
      [
        {
          name: "Token",
          cell: (row) =>
            h(
              "span",
              { class: "cluster" },
              link(row.Description || "No description", to(["acls", "tokens", row.AccessorID])),
              row.Local && badge("local"),
              row.AuthMethod && badge(row.AuthMethod),
            ),
          sort: (row) => row.Description,
        },
        { name: "Accessor ID", cell: (row) => mono(`${row.AccessorID.slice(0, 8)}…${row.AccessorID.slice(-4)}`) },
        { name: "Grants", cell: grantsOf },
        { name: "Created", cell: (row) => time(row.CreateTime), sort: (row) => row.CreateTime },
        {
          name: "Expires",
          cell: (row) => (row.ExpirationTime ? time(row.ExpirationTime) : "Never"),
          sort: (row) => row.ExpirationTime ?? "never",
        },
      ],
      sortBy(
        matching(all, (row) => [row.Description, row.AccessorID, ...grantNames(row)]),
        (row) => row.CreateTime,
        true,
      ),
    ),
  );

/** @type {View} */
const policies = (signal) =>
  live(signal, [sources.policies], (all) =>
    results(
      ["policy", "policies"],
      [
        { name: "Policy", cell: (row) => link(row.Name, to(["acls", "policies", row.ID])), sort: (row) => row.Name },
        { name: "Description", cell: (row) => row.Description },
        { name: "Datacenters", cell: (row) => tags(row.Datacenters) ?? "All" },
      ],
      sortBy(
        matching(all, (row) => [row.Name, row.Description, row.ID]),
        (row) => row.Name,
      ),
    ),
  );

/** @type {View} */
const roles = (signal) =>
  live(signal, [sources.roles], (all) => {
    if (!all.length)
      return state("No roles", "A role is a named set of policies and identities that tokens can share.");
    return results(
      ["role", "roles"],
      [
        { name: "Role", cell: (row) => link(row.Name, to(["acls", "roles", row.ID])), sort: (row) => row.Name },
        { name: "Description", cell: (row) => row.Description },
        { name: "Grants", cell: grantsOf },
      ],
      sortBy(
        matching(all, (row) => [row.Name, row.Description, ...grantNames(row)]),
        (row) => row.Name,
      ),
    );
  });

/** @type {[path: string, text: string, view: View][]} */
const TABS = [
  ["tokens", "Tokens", tokens],
  ["policies", "Policies", policies],
  ["roles", "Roles", roles],
];

/** @type {View} */
export function aclList(signal, kind) {
  if (!settings.aclEnabled) return [heading("Access control"), disabled()];
  const [path, current, view] = TABS.find(([name]) => name === kind) ?? TABS[0];
  const actions = ifWritable(signal, ["acl", ""], linkButton("Create", to(["acls", path, "create"]), "primary"));
  return [
    heading("Access control", { actions }),
    tabs(
      TABS.map(([name, text]) => [text, to(["acls", name])]),
      current,
    ),
    toolbar(`Search ${path}`),
    view(signal),
  ];
}
