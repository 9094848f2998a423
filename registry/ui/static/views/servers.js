/** The servers: leader, lag and autopilot; and this agent's gossip members. */

import { badge, mono, time } from "../components/badges.js";
import { live } from "../components/live.js";
import { facts, figures, heading, link, section } from "../components/page.js";
import { pagedTable, sortBy, table } from "../components/table.js";
import { count, NONE, number } from "../core/format.js";
import { datacenter, to } from "../core/location.js";
import { settings } from "../core/session.js";
import * as sources from "../core/sources.js";

/** @type {[string, Tone][]} By gossip status code. */
const MEMBER_STATUS = [
  ["none", "plain"],
  ["alive", "good"],
  ["leaving", "warn"],
  ["left", "plain"],
  ["failed", "bad"],
];

/** @param {string} name */
const nodeLink = (name) => link(name, to(["nodes", name]));

/** @param {AutopilotState} state */
function overview({ Healthy, FailureTolerance, Leader, Servers }) {
  const leader = Servers[Leader];
  const lag = (/** @type {Server} */ server) => Math.max(0, (leader?.LastIndex ?? 0) - server.LastIndex);
  return [
    figures(
      ["Cluster", Healthy ? "Healthy" : "Unhealthy", Healthy ? "good" : "bad"],
      ["Leader", leader?.Name ?? NONE],
      ["Survives the loss of", count(FailureTolerance, "server"), FailureTolerance ? undefined : "warn"],
      ["Raft index", leader ? number(leader.LastIndex) : NONE],
    ),
    table(
      "servers",
      [
        { name: "Server", cell: (row) => nodeLink(row.Name) },
        { name: "Role", cell: (row) => badge(row.Status, row.ID === Leader ? "info" : "plain") },
        {
          name: "Health",
          cell: (row) =>
            row.Healthy
              ? badge("healthy", "good")
              : badge(row.NodeStatus === "alive" ? "unhealthy" : row.NodeStatus, "bad"),
        },
        { name: "Address", cell: (row) => mono(row.Address) },
        { name: "Lag", cell: (row) => count(lag(row), "entry", "entries"), numeric: true },
        {
          name: "Last contact",
          cell: (row) => (row.ID === Leader ? NONE : row.LastContact.replace(/(\.\d)\d+/, "$1")),
          numeric: true,
        },
        { name: "Term", cell: (row) => row.LastTerm, numeric: true },
        { name: "Last change", cell: (row) => time(row.StableSince) },
      ],
      sortBy(Object.values(Servers), (row) => row.Name),
    ),
  ];
}

/** @param {AutopilotSettings} given */
function autopilot(given) {
  return facts(
    ["Removes dead servers", given.CleanupDeadServers ? "Yes" : "No"],
    ["Last contact threshold", given.LastContactThreshold],
    ["Maximum lag", count(given.MaxTrailingLogs, "entry", "entries")],
    ["Stabilization time", given.ServerStabilizationTime],
    ["Minimum quorum", given.MinQuorum || "Not set"],
  );
}

/** @param {Member[]} members */
function gossip(members) {
  return pagedTable(
    ["member", "members"],
    [
      { name: "Member", cell: (row) => nodeLink(row.Name), sort: (row) => row.Name },
      {
        name: "Status",
        cell: (row) => badge(...(MEMBER_STATUS[row.Status] ?? MEMBER_STATUS[0])),
        sort: (row) => -row.Status,
      },
      { name: "Type", cell: (row) => (row.Tags.role === "consul" ? "server" : "client"), sort: (row) => row.Tags.role },
      { name: "Address", cell: (row) => mono(row.Addr), sort: (row) => row.Addr },
    ],
    sortBy(members, (row) => `${row.Status === 1} ${row.Tags.role} ${row.Name}`),
  );
}

/** @type {View} */
export function servers(signal) {
  return [
    heading("Servers"),
    live(signal, [sources.autopilot], overview),
    live(
      signal,
      [{ ...sources.autopilotSettings, fallback: null }],
      (given) => given && section("Autopilot", autopilot(given)),
    ),
    // Gossip needs no leader, so this shows who is missing when there is none.
    datacenter() === settings.datacenter &&
      live(signal, [sources.members], (members) => members.length > 0 && section("Gossip members", gossip(members))),
  ];
}
