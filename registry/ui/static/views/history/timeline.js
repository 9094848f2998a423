/** A service's health timeline: each change of status of its checks, and of its nodes' checks. */

import { badge, time, toneOf } from "../../components/badges.js";
import { live } from "../../components/live.js";
import { link } from "../../components/page.js";
import { empty } from "../../components/states.js";
import { table } from "../../components/table.js";
import { h } from "../../core/dom.js";
import { truncate } from "../../core/format.js";
import { to } from "../../core/location.js";
import * as sources from "../../core/sources.js";
import { limit, showOlder } from "./revisions.js";

/** @param {StatusChange} change */
function transition({ Previous, Status }) {
  return h(
    "span",
    { class: "cluster health" },
    badge(Previous || "added", toneOf(Previous)),
    "→",
    badge(Status || "removed", toneOf(Status)),
  );
}

/** @type {Column<StatusChange>[]} */
const COLUMNS = [
  { name: "When", cell: (row) => time(row.Time) },
  { name: "Change", cell: transition },
  { name: "Instance", cell: (row) => row.ServiceID || h("span", { class: "muted" }, "whole node") },
  { name: "Node", cell: (row) => link(row.Node, to(["nodes", row.Node])) },
  { name: "Check", cell: (row) => [row.CheckID, row.Output && h("p", { class: "hint" }, truncate(row.Output, 200))] },
];

/** @type {View} */
export function timeline(signal, name) {
  return live(signal, [sources.timeline(name, limit() + 1)], (changes) => {
    if (!changes.length)
      return empty(
        "No changes of health",
        "No check of this service has changed its status for as long as the servers keep history.",
      );
    return [table("changes of health", COLUMNS, changes.slice(0, limit())), showOlder(changes.length)];
  });
}
