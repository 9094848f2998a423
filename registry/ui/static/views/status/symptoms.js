/** What a service's figures say is wrong with it. No DOM. */

import { toneOf } from "../topology/traffic.js";

/**
 * `part` are the figures that show it, and `usual` is the P95 that they were compared with.
 * @typedef {object} Symptom
 * @property {"failing" | "denied" | "failing-version" | "failing-target" | "slow-version" | "slower"} kind
 * @property {string} title
 * @property {Tone} tone
 * @property {TrafficFigures} part
 * @property {boolean} [isUpstream]
 * @property {number} [usual]
 */

/** Slow is a P95 of more than this ratio to the usual one, and this many seconds above it. */
const SLOW_RATIO = 2;
const SLOW_MARGIN = 0.1;
/** Fewer requests have no meaningful P95. */
const MIN_REQUESTS = 10;

/** @param {{SuccessRate: number | null, Recovered?: boolean}} figures */
export const successTone = ({ SuccessRate, Recovered }) => toneOf({ SuccessRate, Recovered, Denied: 0 });

/** @param {{Protocol: string}} figures */
export const unitOf = ({ Protocol }) => (Protocol === "tcp" ? "connection" : "request");

/** @type {(part: TrafficFigures, usual: number) => boolean} */
const isSlow = ({ Requests, P95 }, usual) =>
  Requests >= MIN_REQUESTS && (P95 ?? 0) > Math.max(usual * SLOW_RATIO, usual + SLOW_MARGIN);

/**
 * @param {TrafficFigures | undefined} part
 * @param {boolean} isUpstream
 * @returns {Symptom[]}
 */
function errors(part, isUpstream) {
  if (!part) return [];
  const subject = isUpstream ? "Upstream calls" : "Calls";
  const tone = successTone(part);
  /** @type {Symptom[]} */
  const found = [];
  if (tone !== "plain" && part.Failures > part.Denied / 4)
    found.push({ kind: "failing", title: `${subject} fail`, tone, part, isUpstream });
  // the figures cover a minute, and do not show whether the rule still applies
  const deniedTone = tone === "bad" || part.Recovered ? tone : "warn";
  if (part.Denied) found.push({ kind: "denied", title: `${subject} were denied`, tone: deniedTone, part, isUpstream });
  return found;
}

/**
 * The versions that do worse than another one in this datacenter.
 * @param {TrafficFigures[]} subsets
 * @returns {Symptom[]}
 */
function worseVersions(subsets) {
  const local = subsets.filter((each) => !each.Datacenter && each.Requests);
  const working = local.filter((each) => successTone(each) !== "bad");
  const usual = Math.min(...working.map((each) => (each.Requests >= MIN_REQUESTS && each.P95) || Infinity));
  /** @type {Symptom[]} */
  const found = [];
  for (const part of working.length ? local : []) {
    if (successTone(part) === "bad")
      found.push({ kind: "failing-version", title: "A version fails", tone: "bad", part });
    else if (isSlow(part, usual))
      found.push({ kind: "slow-version", title: "A version is slow", tone: "warn", part, usual });
  }
  return found;
}

/**
 * @param {TrafficFigures} part The calls that were sent on to another service.
 * @returns {Symptom[]}
 */
function failingTarget(part) {
  const [tone, title] = [successTone(part), `Calls that are sent on to ${part.Service} fail`];
  return tone === "plain" ? [] : [{ kind: "failing-target", title, tone, part }];
}

/** @param {ServiceFigures | undefined} figures */
export function symptomsOf(figures) {
  const { Inbound: part, Outbound, Subsets = [], Forwarded = [] } = figures ?? {};
  const versions = worseVersions(Subsets);
  const hasFailingVersion = versions.some((each) => each.kind === "failing-version");
  const incoming = errors(part, false).filter((each) => each.kind !== "failing" || !hasFailingVersion);
  if (!versions.length && part?.UsualP95 && isSlow(part, part.UsualP95))
    incoming.push({ kind: "slower", title: "Slower than before", tone: "warn", part, usual: part.UsualP95 });
  return [...versions, ...errors(Outbound, true), ...incoming, ...Forwarded.flatMap(failingTarget)];
}
