/** The servers: leader, lag and autopilot; and this agent's gossip members. */

import { address, badge, mono, time } from "../components/badges.js";
import { live } from "../components/live.js";
import { facts, figures, heading, link, section } from "../components/page.js";
import { notice } from "../components/states.js";
import { pagedTable, sortBy, table } from "../components/table.js";
import { contact } from "../core/contact.js";
import { h } from "../core/dom.js";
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

/** The leader knows no term, index or time of a server that has never answered it. */
const hasAnswered = (/** @type {Server} */ server) => !server.LastContact.startsWith("-");

/**
 * Which servers are unhealthy and since when, and what that means for writes.
 * @param {AutopilotState} state
 */
function faults({ Servers, FailureTolerance }) {
  const all = Object.values(Servers);
  const unhealthy = all.filter((server) => !server.Healthy);
  const voters = all.filter((server) => server.Status !== "non-voter");
  const healthy = voters.filter((server) => server.Healthy).length;
  const hasQuorum = healthy > voters.length / 2;
  const margin = FailureTolerance ? "" : " Writes stop if another voter fails.";
  const share = `${healthy} of ${count(voters.length, "voter")} ${healthy === 1 ? "is" : "are"} healthy.`;
  const since = (/** @type {Server} */ server) =>
    hasAnswered(server)
      ? [" became unhealthy ", time(server.StableSince), "."]
      : " has not responded since the leader was elected.";
  return (
    unhealthy.length > 0 &&
    notice(
      hasQuorum ? "warn" : "bad",
      h("p", {}, h("strong", {}, hasQuorum ? "Writes still work: " : "Writes may fail: "), share, hasQuorum && margin),
      unhealthy.map((server) => h("p", {}, server.Name || server.Address, since(server))),
    )
  );
}

/** @param {AutopilotState} state */
function overview(state) {
  const { Healthy, FailureTolerance, Leader, Servers } = state;
  if (contact.state === "no-leader") return figures(["Cluster", "No leader", "bad"], ["Writes", "Fail", "bad"]);
  if (contact.state === "lost") return figures(["Cluster", "Unknown", "bad"], ["Writes", "Unknown", "bad"]);
  const leader = Servers[Leader];
  if (!leader) return notice("info", "The new leader has not checked the servers yet.");
  const lag = (/** @type {Server} */ server) => Math.max(0, leader.LastIndex - server.LastIndex);
  const ifKnown = (/** @type {(server: Server) => Child} */ cell) => (/** @type {Server} */ server) =>
    hasAnswered(server) ? cell(server) : "unknown";
  return [
    figures(
      ["Cluster", Healthy ? "Healthy" : "Unhealthy", Healthy ? "good" : "bad"],
      ["Leader", leader.Name],
      ["Survives the loss of", count(FailureTolerance, "server"), FailureTolerance ? undefined : "warn"],
      ["Raft index", number(leader.LastIndex)],
    ),
    faults(state),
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
        { name: "Address", cell: (row) => address(row.Address) },
        { name: "Lag", cell: ifKnown((row) => count(lag(row), "entry", "entries")), numeric: true },
        {
          name: "Last contact",
          cell: ifKnown((row) => (row.ID === Leader ? NONE : row.LastContact.replace(/(\.\d)\d+/, "$1"))),
          numeric: true,
        },
        { name: "Term", cell: ifKnown((row) => row.LastTerm), numeric: true },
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
      live(signal, [sources.members], (members) =>
        section(
          "Gossip members",
          members.length ? gossip(members) : h("p", { class: "muted" }, "This list needs a token with node:read."),
        ),
      ),
  ];
}
