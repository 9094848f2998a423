/** Config entries: the list, one entry, and its editor. */

import { conflict } from "../components/conflict.js";
import { numberedField } from "../components/editor.js";
import { askToDiscard, cancelTo, field, form, select, textarea, toast } from "../components/form.js";
import { ifWritable, live, once } from "../components/live.js";
import { button, code, heading, link, linkButton, tabs } from "../components/page.js";
import { actionFor, guarded, has, remarkList, showRefusal } from "../components/remarks.js";
import { hasPrivateKey } from "../components/secrets.js";
import { empty, notice } from "../components/states.js";
import { choice, matching, results, toolbar } from "../components/table.js";
import { parseExact, read, request } from "../core/api.js";
import { h, patch } from "../core/dom.js";
import { sameName } from "../core/format.js";
import { hasParam, navigate, param, to } from "../core/location.js";
import { lictor, orCurl, piped } from "../core/shell.js";
import * as sources from "../core/sources.js";
import { changedCalls, consentFlag, dryRun } from "./dry-run.js";
import { confirmDelete, purgeEntry } from "./history/purge.js";
import { reportTo } from "./history/revisions.js";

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
 * An entry's text with its fields sorted, since a user types them in any order.
 * @param {ConfigEntry} entry
 */
function comparable(entry) {
  const names = new Set();
  JSON.stringify(entry, (name, value) => names.add(name) && value);
  return JSON.stringify(parseExact(asText(entry)), [...names].sort(), 2);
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

/** @type {(entry: ConfigEntry, index: number, flags?: Query) => string} */
export const writeCommand = (entry, index, flags) =>
  piped(asText(entry), lictor("config write", { cas: true, "modify-index": index, ...flags }, "-"));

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
      return entry ? editor(signal, textarea(asText(entry), 20), entry) : missing();
    };
    return [entryHeading(Kind, Name, "Entry"), once(signal, source.needs, build)];
  }

  /** @type {ConfigEntry | null} */
  let shown = null;
  const problem = h("div", { class: "stack" });
  const remove = button("Delete", () => shown && reportTo(problem, askToDelete(signal, shown)), "danger");
  remove.disabled = true;
  const actions = [linkButton("Edit", addressOf({ Kind, Name }, { edit: true })), remove];
  const ofService = /^service-/.test(Kind) && Name !== "*";
  return [
    entryHeading(Kind, Name, "Entry", [
      ofService && linkButton("Routing", to(["services", Name, "routing"])),
      ifWritable(signal, permissionFor(Kind, Name), actions),
    ]),
    problem,
    live(signal, [source], (entry) => {
      shown = entry;
      remove.disabled = !entry;
      return entry ? code(`JSON · modify index ${entry.ModifyIndex}`, asText(entry)) : missing();
    }),
  ];
}

/** @type {View} */
export function createConfigEntry(signal) {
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
    editor(signal, text, null, field("Start from", kind)),
  ];
}

/**
 * @param {AbortSignal} signal
 * @param {HTMLTextAreaElement} text
 * @param {ConfigEntry | null} original
 * @param {Child} [before] Fields above the text.
 */
function editor(signal, text, original, before) {
  const renamed = h("div", { class: "stack" });

  function draft() {
    /** @type {ConfigEntry} */
    const entry = parseEntry(text.value);
    if (typeof entry?.Kind !== "string") throw new Error("The entry needs a Kind.");
    if (entry.Kind === "mesh") entry.Name ??= "mesh";
    if (typeof entry.Name !== "string") throw new Error("The entry needs a Name.");
    return entry;
  }

  /**
   * The index at which `entry` is expected, if the user has seen `stored`.
   * @type {(entry: ConfigEntry, stored: ConfigEntry | null) => number}
   */
  const indexOf = (entry, stored) => (stored && isSameEntry(entry, stored) ? (stored.ModifyIndex ?? 0) : 0);

  /** @param {ConfigEntry} entry */
  function renaming(entry) {
    if (!original || isSameEntry(entry, original)) return null;
    const [old, next] = [original, entry].map((each) => `${each.Kind} ${each.Name}`);
    return notice("warn", `Saving creates a second entry, ${next}. The entry ${old} stays as it is.`);
  }

  function command() {
    const entry = draft();
    patch(renamed, renaming(entry));
    return writeCommand(entry, indexOf(entry, original));
  }

  /**
   * @param {ConfigEntry | null} seen The stored entry that the user has agreed to replace.
   * @returns {Promise<Child | void>}
   */
  async function save(seen) {
    const entry = draft();
    const index = indexOf(entry, seen);
    const [stored, found] = await Promise.all([
      read(sources.configEntry(entry.Kind, entry.Name)).catch(() => undefined), // the dry run names the cause
      dryRun(entry.Kind, entry.Name, entry),
    ]);
    const done = () => {
      toast(`Saved ${entry.Kind} ${entry.Name}`);
      navigate(addressOf(entry));
    };
    if (stored !== undefined && (stored?.ModifyIndex ?? 0) !== index && !has(found.Remarks, "refusal")) {
      if (stored && comparable(stored) === comparable(entry)) return done(); // as after a save whose response was lost
      return conflict(stored && comparable(stored), comparable(entry), () => save(stored));
    }
    return guarded(signal, found.Remarks, {
      title: `Save ${entry.Kind} ${entry.Name}?`,
      action: "Save",
      detail: changedCalls(found),
      command: writeCommand(entry, index, consentFlag(found)),
      async submit() {
        if (!(await writeEntry(entry, index)))
          throw new Error("Not saved: the entry has just changed. Save again to see how.");
        done();
      },
    });
  }

  return form({
    fields: [before, numberedField("Entry as JSON", text, { secret: hasPrivateKey(text.value) }), renamed],
    action: "Save",
    command,
    submit: () => save(original),
    cancel: cancelTo(original ? addressOf(original) : to(["config"])),
  });
}

/** @type {(one: ConfigEntry, other: ConfigEntry) => boolean} */
const isSameEntry = (one, other) => one.Kind === other.Kind && sameName(one.Name, other.Name);

/** @param {string} text */
function parseEntry(text) {
  try {
    return parseExact(text);
  } catch (error) {
    throw new Error(`The entry is not valid JSON: ${/** @type {Error} */ (error).message}`);
  }
}

/**
 * @param {AbortSignal} signal
 * @param {ConfigEntry} entry
 */
async function askToDelete(signal, entry) {
  const { Kind: kind, Name: name, ModifyIndex: index } = entry;
  const found = await dryRun(kind, name, null);
  if (has(found.Remarks, "refusal")) return showRefusal(signal, found.Remarks);
  const command = lictor("config delete", { kind, name, cas: true, "modify-index": index, ...consentFlag(found) });
  const purge = purgeEntry(kind, name);
  await confirmDelete(signal, "Delete this config entry?", {
    detail: [
      remarkList(found.Remarks),
      changedCalls(found),
      h("p", {}, `Proxies stop following ${kind} ${name} at once.`),
    ],
    action: actionFor("Delete", found.Remarks),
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
