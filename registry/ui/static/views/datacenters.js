/** The datacenters: which is the primary, and how well each secondary replicates from it. */

import { badge, mono, time } from "../components/badges.js";
import { live } from "../components/live.js";
import { figures, heading, link, section } from "../components/page.js";
import { notice } from "../components/states.js";
import { table } from "../components/table.js";
import { h } from "../core/dom.js";
import { NONE, number, withoutPrefixes } from "../core/format.js";
import { datacenter, to } from "../core/location.js";
import * as sources from "../core/sources.js";

/** @type {Record<string, Tone>} From worst to best. */
const STATES = { halted: "bad", failing: "bad", "not-federated": "warn", starting: "plain", replicating: "good" };

/** @type {Record<string, string>} */
const CONTENTS = {
  acl: "Policies and roles",
  tokens: "Tokens",
  mesh: "Intentions and config entries",
  ca: "CA roots",
};

/** @param {string} state */
const stateBadge = (state) => badge(state.replace("-", " "), STATES[state]);

/** @param {StreamReport} stream */
const isRunning = (stream) => stream.State === "replicating";

/** @param {number} seconds */
function lag(seconds) {
  if (seconds < 120) return `${Math.round(seconds)} s`;
  return seconds < 7200 ? `${Math.round(seconds / 60)} min` : `${number(Math.round(seconds / 3600))} h`;
}

/** @param {DatacenterStatus} row */
function role({ Datacenter, PrimaryDatacenter: primary }) {
  if (!primary) return NONE;
  return primary === Datacenter ? badge("primary", "info") : `secondary of ${primary}`;
}

/** @param {DatacenterStatus} row */
function replication({ Streams: streams, Error: error }) {
  const worst = Object.keys(STATES).find((state) => streams?.some((stream) => stream.State === state));
  if (worst) return stateBadge(worst);
  return error ? badge("unknown") : NONE;
}

/** @param {DatacenterStatus} row */
function streamsOf({ Datacenter, PrimaryDatacenter, Streams: streams }) {
  if (!streams?.length) return null;
  const stopped = streams.filter((stream) => !isRunning(stream) && stream.LastErrorMessage);
  return section(
    `Replication from ${PrimaryDatacenter} to ${Datacenter}`,
    [...Map.groupBy(stopped, (stream) => stream.LastErrorMessage)].map(([message, alike]) =>
      notice(
        STATES[alike[0].State],
        `${alike.map((stream) => CONTENTS[stream.Name] ?? stream.Name).join(", ")}: ${withoutPrefixes(message)}`,
      ),
    ),
    table(
      `streams of ${Datacenter}`,
      [
        { name: "Records", cell: (row) => h("strong", {}, CONTENTS[row.Name] ?? row.Name) },
        { name: "State", cell: (row) => stateBadge(row.State) },
        { name: "Lag", cell: (row) => lag(row.LagSeconds), numeric: true },
        { name: "Primary's index", cell: (row) => (row.Index ? number(row.Index) : NONE), numeric: true },
        { name: "Last confirmed", cell: (row) => time(row.LastSuccess * 1000) },
      ],
      streams,
    ),
  );
}

/** @param {{Datacenters: DatacenterStatus[]}} found */
function overview({ Datacenters: all }) {
  const local = all.find((row) => row.Datacenter === datacenter());
  const answering = all.filter((row) => row.Status === "alive").length;
  const streams = all.flatMap((row) => row.Streams ?? []);
  const running = streams.filter(isRunning).length;
  const isForeign = (/** @type {DatacenterStatus} */ row) =>
    local?.TrustDomain && row.TrustDomain !== local.TrustDomain;
  return [
    figures(
      ["Primary", local?.PrimaryDatacenter || NONE],
      ["Datacenters that answer", `${answering} of ${all.length}`, answering < all.length ? "bad" : undefined],
      [
        "Streams that replicate",
        streams.length ? `${running} of ${streams.length}` : NONE,
        running < streams.length ? "bad" : undefined,
      ],
    ),
    table(
      "datacenters",
      [
        { name: "Datacenter", cell: (row) => h("strong", {}, row.Datacenter) },
        { name: "Role", cell: role },
        { name: "Status", cell: (row) => badge(row.Status, row.Status === "alive" ? "good" : "bad") },
        { name: "Replication", cell: replication },
        {
          name: "Trust domain",
          cell: (row) =>
            row.TrustDomain ? [mono(row.TrustDomain), isForeign(row) && [" ", badge("differs", "warn")]] : NONE,
        },
      ],
      all,
    ),
    all.map(
      (row) =>
        row.Error &&
        notice(row.Status === "alive" ? "warn" : "bad", `${row.Datacenter}: ${withoutPrefixes(row.Error)}`),
    ),
    all.map(streamsOf),
    all.length === 1 &&
      h("p", { class: "muted" }, "To add a datacenter, give its servers primary_datacenter and retry_join_wan."),
  ];
}

/** @type {View} */
export function datacenters(signal) {
  const summary = [
    "Secondaries replicate from the primary. The ",
    link("doctor", to(["doctor"])),
    " names the fix for each fault.",
  ];
  return [heading("Datacenters", { summary }), live(signal, [sources.federation], overview)];
}
