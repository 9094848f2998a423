/** Maintenance: the list, the part of a page that shows what applies to it, and the dialogs. */

import { badge, mono, time } from "../components/badges.js";
import { confirm, dialog, field, form, input, select, separateAction, toast } from "../components/form.js";
import { ifWritable, isWritable, live } from "../components/live.js";
import { button, heading, link, section } from "../components/page.js";
import { empty, notice } from "../components/states.js";
import { matching, pagedTable, results, toolbar } from "../components/table.js";
import { APIError, read, request } from "../core/api.js";
import { h } from "../core/dom.js";
import { sameName, truncate } from "../core/format.js";
import { to } from "../core/location.js";
import { lictor } from "../core/shell.js";
import * as sources from "../core/sources.js";
import { tokenName } from "./history/tokens.js";

/** @typedef {{Node?: string, ServiceID?: string, ServiceName?: string}} Target A node, an instance or a service. */

const PATH = sources.maintenance.path;
const ACCESSOR = /^[\da-f]{8}-/i;

/** @type {[value: string, text: string][]} */
const DURATIONS = [
  ["", "When somebody ends it"],
  ["15m", "After 15 minutes"],
  ["1h", "After 1 hour"],
  ["4h", "After 4 hours"],
  ["24h", "After 1 day"],
  ["168h", "After 1 week"],
];

/** @param {Target} target */
function titleOf({ Node, ServiceID, ServiceName }) {
  if (ServiceID) return `the instance ${ServiceID} on ${Node}`;
  return Node ? `the node ${Node}` : `all instances of ${ServiceName}`;
}

/** The names that identify a target: an instance needs none of its service. @param {Target} target */
const namesOf = ({ Node, ServiceID, ServiceName }) =>
  Node ? { Node, ServiceID: ServiceID || undefined } : { ServiceName };

/** @param {Target} target */
function flagsOf(target) {
  const { Node, ServiceID, ServiceName } = namesOf(target);
  return { node: Node, service: ServiceID, "service-name": ServiceName };
}

/**
 * The maintenance that the cluster keeps for exactly `target`, if it has one.
 * @param {Target} target
 */
async function storedFor(target) {
  const keyOf = (/** @type {Target} */ each) => JSON.stringify(namesOf(each)).toLowerCase();
  /** @type {Maintenance[]} */
  const entries = await read(sources.maintenance);
  return entries.find((entry) => entry.KeptBy === "cluster" && keyOf(entry) === keyOf(target));
}

/** @param {Maintenance} entry */
const otherMaintenance = ({ Reason, StartedAt }) =>
  notice("warn", "Another maintenance of it began ", time(StartedAt), Reason ? `: ${truncate(Reason, 200)}` : ".");

/** @type {(signal: AbortSignal, target: Target) => void} */
function askToStart(signal, target) {
  const [reason, duration] = [input("", { maxlength: 1024 }), select(DURATIONS, "")];

  /** @param {boolean} yes */
  function command(yes) {
    const [text, end] = [reason.value || undefined, duration.value || undefined];
    return lictor("maint", { enable: true, ...flagsOf(target), reason: text, for: end, yes });
  }

  /** @param {boolean} Force */
  async function start(Force) {
    await request("PUT", PATH, { body: { ...namesOf(target), Reason: reason.value, Duration: duration.value, Force } });
    toast(`Took out ${titleOf(target)}`);
  }

  /** @param {string} consequence The servers' refusal. */
  const askAgain = (consequence) =>
    confirm(signal, "Take out the last healthy instance?", {
      detail: h("p", {}, `${consequence[0].toUpperCase()}${consequence.slice(1)}. Calls will fail until it ends.`),
      command: command(true),
      action: "Take it out anyway",
      submit: () => start(true),
    });

  /**
   * @param {() => void} close
   * @param {Maintenance} [seen] The maintenance that the user has agreed to replace.
   * @returns {Promise<Child>}
   */
  async function submit(close, seen) {
    const stored = await storedFor(target);
    if (stored && stored.StartedAt !== seen?.StartedAt)
      return [otherMaintenance(stored), separateAction("Replace that maintenance", () => submit(close, stored))];
    try {
      await start(false);
      close();
    } catch (error) {
      if (!(error instanceof APIError && error.code === "conflict")) throw error;
      close();
      askAgain(error.message);
    }
    return null;
  }

  dialog(signal, "Start a maintenance", (close) =>
    form({
      fields: [
        h("p", {}, `This takes ${titleOf(target)} out of DNS and the mesh. No program is stopped.`),
        field("Reason", reason),
        field("Ends", duration),
      ],
      action: "Start maintenance",
      command: () => command(false),
      cancel: button("Cancel", close),
      submit: () => submit(close),
    }),
  );
}

/** @type {(signal: AbortSignal, entry: Maintenance) => void} */
function askToEnd(signal, entry) {
  const { node, service, "service-name": name } = flagsOf(entry);
  confirm(signal, "End this maintenance?", {
    detail: h("p", {}, `This brings back ${titleOf(entry)}, unless a check fails or another maintenance applies.`),
    command: lictor("maint", { disable: true, ...flagsOf(entry) }),
    action: "End maintenance",
    danger: false,
    async submit() {
      const stored = await storedFor(entry);
      if (stored && stored.StartedAt !== entry.StartedAt)
        return [otherMaintenance(stored), "Nothing was ended. Close this and look at it again."];
      const ended = await request("DELETE", PATH, { query: { node, "service-id": service, "service-name": name } });
      toast(ended ? "Ended the maintenance" : "The maintenance had already ended");
      return null;
    },
  });
}

/** @param {Maintenance} entry */
function subject({ Scope, Node, ServiceID, ServiceName, AbsentSince }) {
  const node = () => link(Node, to(["nodes", Node]));
  const named = {
    node: () => ["Node ", node()],
    service: () => ["All of ", link(ServiceName, to(["services", ServiceName, "instances"]))],
    instance: () => [link(ServiceID, to(["services", ServiceName, "instances", Node, ServiceID])), " on ", node()],
  };
  return [named[Scope](), AbsentSince && h("p", { class: "hint" }, "Left the catalog ", time(AbsentSince))];
}

/** @type {(signal: AbortSignal, entry: Maintenance) => boolean} */
const mayEnd = (signal, { Scope, Node, ServiceName }) =>
  Scope === "node" ? isWritable(signal, "node", Node) : isWritable(signal, "service", ServiceName);

/** @type {(signal: AbortSignal) => Column<Maintenance>[]} */
const columns = (signal) => [
  { name: "In maintenance", cell: subject },
  { name: "Reason", cell: (row) => truncate(row.Reason, 200) },
  {
    name: "Author",
    cell: ({ KeptBy, Author }) => {
      if (KeptBy === "agent") return badge("its agent");
      return ACCESSOR.test(Author) ? tokenName(Author) : Author;
    },
  },
  { name: "Started", cell: (row) => time(row.StartedAt), sort: (row) => row.StartedAt },
  { name: "Ends", cell: (row) => time(row.EndsAt), sort: (row) => row.EndsAt },
  {
    name: "Action",
    cell: (row) =>
      row.KeptBy === "cluster"
        ? mayEnd(signal, row) && button("End", () => askToEnd(signal, row), "small")
        : [
            `On ${row.Node}, run `,
            mono(lictor("maint", { datacenter: false, disable: true, service: row.ServiceID || undefined })),
          ],
  },
];

/** @type {(signal: AbortSignal, target: Target) => Child} */
export const maintenanceButton = (signal, target) =>
  ifWritable(
    signal,
    target.ServiceName ? ["service", target.ServiceName] : ["node", target.Node ?? ""],
    button("Start maintenance", () => askToStart(signal, target)),
  );

/** @type {(entry: Maintenance, target: Target) => boolean} */
function concerns(entry, { Node, ServiceID, ServiceName }) {
  if (!Node) return sameName(entry.ServiceName, ServiceName ?? "");
  if (entry.Scope === "service") return sameName(entry.ServiceName, ServiceName ?? "");
  return sameName(entry.Node, Node) && (!ServiceID || ["", ServiceID].includes(entry.ServiceID));
}

/**
 * A section with the maintenance of `target`, of its parts and of what it is a part of; nothing without any.
 * @type {(signal: AbortSignal, target: Target) => Child}
 */
export function maintenanceOf(signal, target) {
  return live(signal, [{ ...sources.maintenance, poll: 5, fallback: [], background: true }], (entries) => {
    const rows = entries.filter((entry) => concerns(entry, target));
    return (
      rows.length > 0 && section("Maintenance", pagedTable(["maintenance", "maintenances"], columns(signal), rows))
    );
  });
}

/** @type {View} */
export function maintenanceList(signal) {
  return [
    heading("Maintenance"),
    toolbar("Search by node, service or reason"),
    live(signal, [sources.maintenance], (entries) => {
      if (!entries.length)
        return empty(
          "Nothing is in maintenance",
          "Start one on the page of a node, a service or an instance.",
          lictor("maint", { enable: true, node: "NODE", reason: "REASON", for: "2h" }),
        );
      const rows = matching(entries, (row) => [row.Node, row.ServiceName, row.ServiceID, row.Reason]);
      return results(["maintenance", "maintenances"], columns(signal), rows);
    }),
  ];
}
