/** Explains what is wrong with one service, from the doctor's findings and from its traffic. */

import { read } from "../../core/api.js";
import { clock, count, duration, number, percent, visible } from "../../core/format.js";
import { to } from "../../core/location.js";
import * as sources from "../../core/sources.js";
import { isTCP, OUTSIDE } from "../topology/traffic.js";
import { endsOf, isAboutUpstream } from "./findings.js";
import { PROTOCOL_FINDING, protocolMark } from "./protocols.js";
import { subsetName, versionOf } from "./release.js";
import { successTone, symptomsOf, unitOf } from "./symptoms.js";
import { deadEnds, readTargets } from "./targets.js";

/** @typedef {import("../../components/page.js").Link} Link */
/** @typedef {import("./findings.js").ServiceFinding} ServiceFinding */
/** @typedef {import("./symptoms.js").Symptom} Symptom */
/** @typedef {{tone: Tone, title: string, cause: string, fix?: string, link?: Link}} Problem */
/** @typedef {Awaited<ReturnType<typeof readEvidence>>} Evidence */

/** Seconds before the newest denial within which another one is recent. */
const RECENT = 60;
/** Each takes a request. */
const MAX_EXPLAINED = 10;
const ALLOW_LABEL = "lictor.allow";

/**
 * The recent denials at one end, newest first. `now` is what the intentions decide at present, if that is known.
 * @param {Query} end
 * @param {AbortSignal} signal
 */
async function readDenials(end, signal) {
  const flows = (await read(sources.denials(end), signal)).toSorted((a, b) => b.LastSeen - a.LastSeen);
  /** @type {(Flow & {now: IntentionExplanation | null})[]} */
  const denials = [];
  for (const flow of flows.filter((each) => each.LastSeen >= flows[0].LastSeen - RECENT)) {
    denials.push({ ...flow, now: denials.length < MAX_EXPLAINED ? await readDecision(flow, signal) : null });
  }
  return denials;
}

/**
 * The present decision on the calls of `flow`; null if it depends on what a flow lacks: the port, the headers or
 * the exact path.
 * @param {Flow} flow
 * @param {AbortSignal} signal
 */
async function readDecision(flow, signal) {
  if (flow.Rule?.includes(ALLOW_LABEL)) return null;
  /** @type {Source<(IntentionExplanation & {Layer?: number}) | null>} */
  const source = { ...sources.explanation(callOf(flow)), fallback: null };
  const decision = await read(source, signal);
  return decision?.Layer === 4 ? decision : null;
}

/** @param {Flow} flow */
const callOf = ({ Source: source, Destination: destination, Method: method, Path: path }) => ({
  source,
  destination,
  method,
  path,
});

/** @param {Problem[]} problems Their order stays within a tone. */
export function worstFirst(problems) {
  const rank = (/** @type {Problem} */ { tone }) => ["warn", "bad"].indexOf(tone);
  return problems.toSorted((a, b) => rank(b) - rank(a));
}

/**
 * The figures of a service. If they show a symptom, also what may explain it: the doctor knows only the
 * calls of services that the token may read, and only those that they declare.
 * @param {string} name
 * @param {AbortSignal} signal
 */
export async function readEvidence(name, signal) {
  const { Services, Protocols, Window } = await read(sources.serviceTraffic(name), signal);
  const symptoms = symptomsOf(Services[0]);
  /** @type {(kind: string, isUpstream: boolean) => boolean} */
  const has = (kind, isUpstream) => symptoms.some((it) => it.kind.startsWith(kind) && !!it.isUpstream === isUpstream);
  return {
    figures: Services.at(0),
    window: Window,
    subsets: Services[0]?.Open ? (await read(sources.breakdown("subsets", name), signal)).Rows : [],
    protocol: Protocols?.find((each) => each.Service === name),
    worstPath: has("failing", false)
      ? (await read({ ...sources.paths(name), fallback: { Rows: [] } }, signal)).Rows.at(0)
      : undefined,
    targets: has("failing", false) ? await readTargets(name, signal) : null,
    edges:
      has("failing", true) || isTCP(Services[0]?.Inbound ?? Services[0]?.Outbound ?? {})
        ? (await read({ ...sources.traffic, query: { service: name } }, signal)).Edges
        : [],
    deniedCallers: has("denied", false) ? await readDenials({ destination: name }, signal) : [],
    deniedCalls: has("denied", true) ? await readDenials({ source: name }, signal) : [],
  };
}

/** @type {(name: string) => Link} */
const open = (name) => [`Open ${name}`, to(["services", name])];

/** @type {(name: string) => Link} */
const showRouting = (name) => [`Routing of ${name}`, to(["services", name, "routing"])];

/** @type {(query: Query) => Link} */
const explain = (query) => ["Explain the decision", to(["intentions", "explain"], query)];

/**
 * @param {ServiceFinding} finding
 * @param {string} name
 * @returns {Link}
 */
function nextStep(finding, name) {
  const { code, Target } = finding;
  const [source, destination] = endsOf(finding);
  if (code.startsWith("proxy-")) return ["Proxies", to(["proxies"], { filter: name })];
  if (code === "service-no-healthy-instance") return ["Changes of health", to(["services", name, "timeline"])];
  if (code.startsWith("instance-")) return ["Instances", to(["services", name, "instances"])];
  if (!destination) return ["Doctor", to(["doctor"])];
  // the intentions of the service at which a route ends decide
  if (code.endsWith("-denied")) return explain({ source, destination: Target ?? destination });
  if (code.endsWith("-dead-end")) return showRouting(destination);
  return isAboutUpstream(finding, name) ? open(destination) : ["Tap", to(["services", name, "tap"], { start: true })];
}

/**
 * @param {ProtocolStatus | undefined} status
 * @returns {Problem[]}
 */
export function protocolProblem(status) {
  const mark = protocolMark(status);
  return status && mark ? [{ ...mark, cause: status.Message ?? "", fix: status.Fix }] : [];
}

/**
 * The problems that Docker syncs report in their checks, with those first that leave a container open.
 * @param {(Check & {Node: string})[]} checks
 * @returns {Problem[]}
 */
export function dockerProblems(checks) {
  /** @type {Problem[]} */
  const problems = checks.flatMap(({ Node, Status, Notes }) => {
    if (Status === "critical") {
      const title = `The Docker sync on ${Node} does not report`;
      return { tone: "bad", title, cause: "A container that starts there may keep its ports open" };
    }
    return (Notes.match(/.+/g) ?? []).map((line) => {
      const isOpen = /^.+?: intentions are not enforced for /.test(line);
      const title = isOpen ? `Containers on ${Node} are not protected` : `The Docker mesh on ${Node} has a problem`;
      return /** @type {Problem} */ ({ tone: isOpen ? "bad" : "warn", title, cause: line });
    });
  });
  return worstFirst(problems);
}

/**
 * The versions that have lost their traffic, and still have connections.
 * @param {BreakdownRow[]} subsets
 * @param {Chain} chain
 * @param {ConfigEntry} resolver
 * @returns {Problem[]}
 */
export function leftBehind(subsets, chain, resolver) {
  const routed = Object.values(chain.Targets).map((each) => each.ServiceSubset ?? "");
  return subsets.flatMap((row) => {
    const held = row.OpenBy?.filter((each) => !each.Redirected) ?? [];
    if (!held.length || row.Datacenter || routed.includes(row.Subset ?? "")) return [];
    const callers = [...new Set(held.map((each) => each.Source ?? "another caller"))].join(", ");
    const open = count(
      held.reduce((sum, each) => sum + each.Open, 0),
      `open ${unitOf(row)}`,
    );
    return {
      tone: "warn",
      title: `${row.Subset ? `Version ${subsetName(resolver, row)}` : "An earlier version"} is still in use`,
      cause: `No route leads there, but it has ${open} from ${callers}`,
      fix: "If this lasts, stop that version's instances, or restart those callers",
      link: ["Instances", to(["services", resolver.Name, "instances"])],
    };
  });
}

/**
 * The method and path with the most failures, if they are a large part of all.
 * @param {PathRow | undefined} row
 * @param {TrafficFigures} all
 */
function culprit(row, all) {
  if (!row?.Failures || row.Path === "*" || row.Failures < all.Failures / 4) return "";
  const request = visible(`${row.Method} ${row.Path}`).replaceAll("`", "%60");
  return `. \`${request}\` fails most, with ${percent(row.SuccessRate)} success`;
}

/**
 * What a symptom shows by itself.
 * @param {Symptom} symptom
 * @param {string} name
 * @param {ConfigEntry | null} resolver
 * @param {PathRow} [worstPath]
 * @returns {Problem}
 */
function described({ kind, title, tone, part, isUpstream, usual = 0 }, name, resolver, worstPath) {
  const version = part.Subset ? `Version ${subsetName(resolver, part)}` : "Traffic without a subset";
  if (kind.startsWith("slow")) {
    const baseline = kind === "slower" ? "in the minutes before" : "for the fastest version";
    return {
      tone,
      title: kind === "slower" ? title : `${version} is slow`,
      cause: `Its P95 is ${duration(part.P95)}, against ${duration(usual)} ${baseline}`,
      link: ["Charts and changes", to(["services", name, "traffic"])],
    };
  }
  if (kind === "failing-target") {
    const cause = `${number(part.Failures)} of ${count(part.Requests, unitOf(part))} failed in the last minute`;
    return { tone, title, cause, link: open(part.Service ?? name) };
  }
  const [amount, verb, outcome] =
    kind === "denied" ? [part.Denied, "were denied", kind] : [part.Failures, "failed", "failed"];
  return {
    tone,
    title: kind === "failing-version" ? `${version} fails` : title,
    cause: `${number(amount)} of ${count(part.Requests, unitOf(part))} ${isUpstream ? "from" : "to"} it ${verb} in the last minute${isUpstream || kind === "denied" ? "" : culprit(worstPath, part)}`,
    link: [
      "Tap them",
      to(["services", name, "tap"], { start: true, ...(isUpstream ? { outgoing: "true" } : { outcome }) }),
    ],
  };
}

/**
 * The causes of a symptom. `isFound` says whether a finding of the doctor states the same, and `isOver`
 * that the cause is gone.
 * @param {Symptom} symptom
 * @param {string} name
 * @param {Evidence} evidence
 * @param {ConfigEntry | null} resolver
 * @returns {(Problem & {isFound: (finding: ServiceFinding) => boolean, isOver?: boolean})[]}
 */
function causes({ kind, tone, part, isUpstream }, name, { targets, edges, deniedCallers, deniedCalls }, resolver) {
  if (kind === "denied") {
    return (isUpstream ? deniedCalls : deniedCallers).map((flow) => {
      const { Source, Destination, Method, Path, Rule, LastSeen, now } = flow;
      const isPast = Boolean(now?.Allowed || part.Recovered);
      const last = `The last denial was at ${clock(LastSeen)}`;
      const cause = now?.Allowed
        ? `The intentions allow them now. ${last}`
        : (now?.Reason ?? (Rule ? `${last}: ${Rule}` : last));
      return {
        tone: isPast ? "plain" : tone,
        title: `Calls from ${Source} to ${Destination} ${isPast ? "were" : "are"} denied`,
        cause: `${Path ? `${Method} ${Path}: ` : ""}${cause}`,
        link: explain(callOf(flow)),
        isOver: now?.Allowed,
        isFound: (it) => it.Subject === `${Source} => ${Destination}` && it.code.endsWith("-denied"),
      };
    });
  }
  if (isUpstream) {
    const failing = edges.filter((it) => it.Source === name && it.Failures > it.Denied && successTone(it) !== "plain");
    return failing.map((edge) => ({
      tone: successTone(edge),
      title: edge.Destination === OUTSIDE ? "Calls outside the mesh fail" : `Calls to ${edge.Destination} fail`,
      cause: `${percent(edge.SuccessRate)} of ${count(edge.Requests, unitOf(edge))} succeeded in the last minute`,
      link: edge.Destination === OUTSIDE ? undefined : open(edge.Destination),
      isFound: (it) => it.Subject === `${name} => ${edge.Destination}`,
    }));
  }
  if (!targets || !kind.startsWith("failing")) return [];
  return deadEnds(targets.chain, targets.health).map((id) => {
    const [{ Service, ServiceSubset }, health] = [targets.chain.Targets[id], targets.health[id]];
    const target = ServiceSubset ? `the subset ${versionOf(resolver, ServiceSubset)} of ${Service}` : Service;
    return {
      tone: "bad",
      title: `Traffic to ${target} reaches no healthy instance`,
      cause: `Calls are sent there, but ${health?.total ? "all that could take them fail their checks" : "it has no instance in the mesh"}`,
      link: showRouting(name),
      isFound: (it) => /-(dead-end|not-found)$/.test(it.code) && !isAboutUpstream(it, name),
    };
  });
}

/**
 * Causes before their symptoms, and each problem once.
 * @param {string} name
 * @param {ServiceFinding[]} reported
 * @param {Evidence | null} evidence
 * @param {ConfigEntry | null} resolver
 */
export function problemsOf(name, reported, evidence, resolver) {
  const symptoms = symptomsOf(evidence?.figures).map((symptom) => ({
    symptom,
    known: evidence ? causes(symptom, name, evidence, resolver) : [],
  }));
  const explained = symptoms.flatMap(({ known }) => known);
  const severe = explained.filter((it) => it.tone === "bad");
  // the doctor is read less often, and may still name a denial that is over
  const isOver = (/** @type {ServiceFinding} */ finding) =>
    explained.some((it) => it.isFound(finding)) && explained.every((it) => it.isOver || !it.isFound(finding));
  const findings = reported.filter((it) => !isOver(it));
  // the doctor counts the same failures, by caller and less recently
  const failing = symptoms.find(({ symptom: it }) => it.kind === "failing" && it.tone === "bad" && !it.isUpstream);
  const repeated = findings.filter((it) => failing && it.code === "traffic-failing" && !isAboutUpstream(it, name));
  // a service's own fault is found once for each of its callers
  const alike = Map.groupBy(
    findings.filter((it) => !repeated.includes(it) && !(evidence && it.code === PROTOCOL_FINDING)),
    (it) => [isAboutUpstream(it, name) ? it.Subject : "", it.Cause, it.Fix].join(),
  );
  /** @type {Problem[]} */
  const problems = [...alike.values()].map(([it, ...more]) => ({
    tone: severe.some((each) => each.isFound(it)) ? "bad" : it.tone,
    title: it.title,
    cause: `${endsOf(it).join(" → ")}${more.length ? ` and ${number(more.length)} more` : ""}: ${it.Cause}`,
    fix: it.Fix,
    link: nextStep(it, name),
  }));
  problems.unshift(...protocolProblem(evidence?.protocol));
  for (const { symptom, known } of symptoms) {
    const isUnexplained = symptom === failing?.symptom && !problems.some((it) => it.tone === "bad");
    const added = known.length
      ? known.filter((it) => !findings.some(it.isFound))
      : [
          {
            ...described(symptom, name, resolver, evidence?.worstPath),
            fix: isUnexplained ? repeated[0]?.Fix : undefined,
          },
        ];
    for (const each of added) if (!problems.some((it) => it.title === each.title)) problems.push(each);
  }
  return problems;
}
