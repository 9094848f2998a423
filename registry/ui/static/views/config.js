/** Config entries: the list, one entry, and its editor. */

import { conflict } from "../components/diff.js";
import { numberedField } from "../components/editor.js";
import { askToDiscard, cancelTo, field, form, select, textarea, toast } from "../components/form.js";
import { ifWritable, live, once } from "../components/live.js";
import { button, code, heading, link, linkButton, tabs } from "../components/page.js";
import { hasPrivateKey } from "../components/secrets.js";
import { empty } from "../components/states.js";
import { choice, matching, results, toolbar } from "../components/table.js";
import { parseExact, read, request } from "../core/api.js";
import { h } from "../core/dom.js";
import { hasParam, navigate, param, to } from "../core/location.js";
import { lictor, orCurl, piped } from "../core/shell.js";
import * as sources from "../core/sources.js";
import { confirmDelete, purgeEntry } from "./history/purge.js";
import { broken, planOf, report } from "./intentions/plan.js";

/** @type {Record<string, object>} A starting point for each kind. */
const TEMPLATES = {
  "service-defaults": { Protocol: "http" },
  "service-router": { Routes: [{ Match: { HTTP: { PathPrefix: "/admin" } }, Destination: { Service: "admin" } }] },
  "service-splitter": { Splits: [{ Weight: 90 }, { Weight: 10, Service: "canary" }] },
  "service-resolver": { ConnectTimeout: "5s", Subsets: { v1: { Filter: "Service.Meta.version == v1" } } },
  "service-intentions": { Sources: [{ Name: "web", Action: "allow" }] },
  "proxy-defaults": { Name: "global", Config: { protocol: "http" } },
  mesh: { Name: "mesh" },
  "api-gateway": { Listeners: [{ Name: "http", Port: 8080, Protocol: "http" }] },
  "http-route": { Parents: [{ Name: "api-gateway" }], Rules: [{ Services: [{ Name: "web" }] }] },
  "tcp-route": { Parents: [{ Name: "api-gateway" }], Services: [{ Name: "db" }] },
  "inline-certificate": { Certificate: "", PrivateKey: "" },
  "file-system-certificate": { Certificate: "/etc/tls/cert.pem", PrivateKey: "/etc/tls/key.pem" },
  "ingress-gateway": { Listeners: [{ Port: 8080, Protocol: "tcp", Services: [{ Name: "web" }] }] },
  "terminating-gateway": { Services: [{ Name: "billing" }] },
  "exported-services": { Name: "default", Services: [] },
  "jwt-provider": {
    Issuer: "https://issuer.example",
    JSONWebKeySet: { Remote: { URI: "https://issuer.example/jwks" } },
  },
};

/** @type {[string, string][]} */
const KINDS = Object.keys(TEMPLATES).map((kind) => [kind, kind]);

/** @param {ConfigEntry} entry */
const addressOf = (entry, query = {}) => to(["config", entry.Kind, entry.Name], query);

/** @param {ConfigEntry} entry */
export function asText({ CreateIndex, ModifyIndex, ...entry }) {
  return JSON.stringify(entry, null, 2);
}

/**
 * The names of the fields that an entry sets.
 * @param {ConfigEntry} entry
 */
function settingsOf({ Kind, Name, CreateIndex, ModifyIndex, ...rest }) {
  return Object.entries(rest)
    .flatMap(([name, value]) => (value && JSON.stringify(value) !== "{}" ? [name] : []))
    .join(", ");
}

/**
 * Write `entry` if it is still at `index`, which is 0 for a new one.
 * @param {ConfigEntry} entry
 * @param {number} index
 * @returns {Promise<boolean>}
 */
export const writeEntry = (entry, index) => request("PUT", "config", { query: { cas: index }, body: entry });

/** @type {(entry: ConfigEntry, index: number) => string} */
export const writeCommand = (entry, index) =>
  piped(asText(entry), lictor("config write", { cas: true, "modify-index": index }, "-"));

/**
 * Delete `entry` if it has not changed.
 * @param {ConfigEntry} entry
 * @returns {Promise<boolean>}
 */
export const deleteEntry = (entry) =>
  request("DELETE", `config/${entry.Kind}/${entry.Name}`, { query: { cas: entry.ModifyIndex } });

/** @type {View} */
export function configList(signal) {
  return [
    heading("Config entries", { actions: linkButton("Create", to(["config", "create"]), "primary") }),
    toolbar("Search by name, kind or content", choice("status", "Kind", [["", "Any kind"], ...KINDS])),
    live(signal, [sources.configEntries, sources.intentionEntries], (entries, intentions) => {
      const all = [...entries.filter((entry) => entry.Kind !== "service-intentions"), ...intentions];
      if (!all.length)
        return empty(
          "No config entries",
          "They set the protocol, routing and defaults of the mesh.",
          "lictor config write web.hcl",
        );
      return results(
        ["entry", "entries"],
        [
          { name: "Name", cell: (row) => link(row.Name, addressOf(row)), sort: (row) => row.Name },
          { name: "Kind", cell: (row) => row.Kind, sort: (row) => row.Kind },
          { name: "Sets", cell: settingsOf },
          { name: "Modify index", cell: (row) => row.ModifyIndex, sort: (row) => row.ModifyIndex ?? 0, numeric: true },
        ],
        matching(
          all,
          (row) => [JSON.stringify(row)],
          (row) => row.Kind,
        ),
      );
    }),
  ];
}

/**
 * The ACL resource that a write of an entry needs.
 * @param {string} kind
 * @param {string} name
 * @returns {[string, string]}
 */
export function permissionFor(kind, name) {
  if (kind === "service-intentions") return ["intention", name];
  return [/^service-/.test(kind) ? "service" : "mesh", name];
}

/**
 * @param {string} kind
 * @param {string} name
 * @param {"Entry" | "History"} tab
 * @param {Child} [actions]
 */
export function entryHeading(kind, name, tab, actions) {
  return [
    heading(name, {
      parents: [
        ["Config entries", to(["config"])],
        [kind, to(["config"], { status: kind })],
      ],
      actions,
    }),
    tabs(
      [
        ["Entry", to(["config", kind, name])],
        ["History", to(["config", kind, name, "history"])],
      ],
      tab,
    ),
  ];
}

/** @type {View} */
export function configEntry(signal, Kind, Name) {
  const source = sources.configEntry(Kind, Name);
  const missing = () =>
    empty("Config entry not found", link("Create it", to(["config", "create"], { kind: Kind, name: Name })));
  if (hasParam("edit")) {
    const build = async () => {
      const entry = await read(source, signal);
      return entry ? editor(textarea(asText(entry), 20), entry) : missing();
    };
    return [entryHeading(Kind, Name, "Entry"), once(signal, source.needs, build)];
  }

  /** @type {ConfigEntry | null} */
  let shown = null;
  const remove = button("Delete", () => shown && askToDelete(signal, shown), "danger");
  remove.disabled = true;
  const actions = [linkButton("Edit", addressOf({ Kind, Name }, { edit: true })), remove];
  const ofService = /^service-/.test(Kind) && Name !== "*";
  return [
    entryHeading(Kind, Name, "Entry", [
      ofService && linkButton("Routing", to(["services", Name, "routing"])),
      ifWritable(signal, permissionFor(Kind, Name), actions),
    ]),
    live(signal, [source], (entry) => {
      shown = entry;
      remove.disabled = !entry;
      return entry ? code(`JSON · modify index ${entry.ModifyIndex}`, asText(entry)) : missing();
    }),
  ];
}

/** @type {View} */
export function createConfigEntry() {
  const kind = select(KINDS, param("kind"), { onchange: change });
  const template = () => asText({ Kind: chosen, Name: param("name") || "web", ...TEMPLATES[chosen] });
  let chosen = kind.value;
  const text = textarea(template(), 16);

  function change() {
    const wanted = kind.value;
    kind.value = chosen; // until the user has agreed
    askToDiscard(() => {
      chosen = kind.value = wanted;
      text.value = template();
      text.dispatchEvent(new Event("input", { bubbles: true }));
    }, text.value !== template());
  }

  return [
    heading("New config entry", { parents: [["Config entries", to(["config"])]] }),
    editor(text, null, field("Start from", kind)),
  ];
}

/**
 * @param {HTMLTextAreaElement} text
 * @param {ConfigEntry | null} original
 * @param {Child} [before] Fields above the text.
 */
function editor(text, original, before) {
  /** The index at which the user has seen each entry, by address. */
  const seen = new Map(original ? [[addressOf(original), original.ModifyIndex]] : []);

  function draft() {
    /** @type {ConfigEntry} */
    const entry = parseExact(text.value);
    if (typeof entry?.Kind !== "string") throw new Error("The entry needs a Kind.");
    if (entry.Kind === "mesh") entry.Name ??= "mesh";
    if (typeof entry.Name !== "string") throw new Error("The entry needs a Name.");
    return /** @type {const} */ ([entry, seen.get(addressOf(entry)) ?? 0]);
  }

  let reviewed = "";

  async function submit() {
    const [entry, index] = draft();
    const plan = entry.Kind === "service-intentions" && text.value !== reviewed && (await planOf(entry));
    reviewed = text.value;
    if (plan && broken(plan)) return [report(plan), h("p", {}, "Nothing was saved. To write it anyway, save again.")];
    if (await writeEntry(entry, index)) {
      toast(`Saved ${entry.Kind} ${entry.Name}`);
      return navigate(addressOf(entry));
    }
    const theirs = await read(sources.configEntry(entry.Kind, entry.Name));
    seen.set(addressOf(entry), theirs?.ModifyIndex);
    return conflict(theirs && asText(theirs), asText(entry));
  }

  return form({
    fields: [before, numberedField("Entry as JSON", text, { secret: hasPrivateKey(text.value) })],
    action: "Save",
    command: () => writeCommand(...draft()),
    submit,
    cancel: cancelTo(original ? addressOf(original) : to(["config"])),
  });
}

/**
 * @param {AbortSignal} signal
 * @param {ConfigEntry} entry
 */
function askToDelete(signal, entry) {
  const { Kind: kind, Name: name, ModifyIndex: index } = entry;
  const command = lictor("config delete", { kind, name, cas: true, "modify-index": index });
  const purge = purgeEntry(kind, name);
  confirmDelete(signal, "Delete this config entry?", {
    detail: [
      h("p", {}, `Proxies stop following ${kind} ${name} at once.`),
      kind === "service-intentions" &&
        once(signal, "intentions:read", () => planOf({ Kind: kind, Name: name }).then(report)),
    ],
    command: orCurl(command, "DELETE", `config/${kind}/${name}`, { cas: index }),
    purge: {
      ...purge,
      async run() {
        // A secondary datacenter learns of the delete from the primary, and a purge spares what is current.
        if (await read(sources.configEntry(kind, name)))
          throw new Error("this datacenter still has the entry. Try again.");
        await purge.run();
      },
    },
    async remove() {
      if (!(await deleteEntry(entry)))
        throw new Error("Not deleted: the entry has changed. Close this and look at it again.");
    },
    done() {
      toast(`Deleted ${kind} ${name}`);
      navigate(to(["config"]));
    },
  });
}
