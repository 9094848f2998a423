/** The live requests of a service. A tap is audited, so it starts only when the user asks. */

import { badge, mono } from "../../components/badges.js";
import { commandBlock, field, input, row, select } from "../../components/form.js";
import { button } from "../../components/page.js";
import { failure, notice, state } from "../../components/states.js";
import { table } from "../../components/table.js";
import { lines } from "../../core/api.js";
import { h, patch } from "../../core/dom.js";
import { abridge, count, NONE, number, visible } from "../../core/format.js";
import { hasParam, param, setParams } from "../../core/location.js";
import { lictor } from "../../core/shell.js";
import { watch } from "../../core/watch.js";
import { matches } from "./filter.js";
import { callsTo, failedAtCallers, sentOn } from "./unseen.js";

const MAX_ROWS = 200;
const NEEDS = "service:write, and for a gateway also access to all services";

/** By their number. */
const GRPC_STATUSES =
  `OK CANCELLED UNKNOWN INVALID_ARGUMENT DEADLINE_EXCEEDED NOT_FOUND ALREADY_EXISTS PERMISSION_DENIED
  RESOURCE_EXHAUSTED FAILED_PRECONDITION ABORTED OUT_OF_RANGE UNIMPLEMENTED INTERNAL UNAVAILABLE DATA_LOSS
  UNAUTHENTICATED`.split(/\s+/);

/** @param {TappedRequest} request */
function result({ Protocol, Status, GRPCStatus, Outcome }) {
  if (Protocol === "tcp" && Outcome === "ok") return badge(Outcome);
  const code = GRPCStatus === undefined ? (Status ?? "") : (GRPC_STATUSES[GRPCStatus] ?? `gRPC ${GRPCStatus}`);
  if (Outcome === "ok") return badge(String(code || Outcome), GRPCStatus || (Status ?? 0) >= 400 ? "plain" : "good");
  return badge(`${code} ${visible(Outcome)}`.trim(), Outcome === "denied" ? "warn" : "bad");
}

/** @param {string | false | undefined} text */
const hint = (text) => text && h("p", { class: "hint" }, visible(text));

/** A text that is shortened to keep its row on one line. */
const brief = (text = "", length = 22, title = text) =>
  text && h("span", { title: visible(title) }, visible(abridge(text, length)));

/**
 * The columns that any of `rows` has a value for.
 * @param {string} service
 * @param {TappedRequest[]} rows
 */
function columns(service, rows) {
  /** @type {Column<TappedRequest>[]} */
  const all = [
    { name: "Time (UTC)", cell: (each) => h("span", { class: "mono unbroken" }, visible(each.Time.slice(11, 23))) },
    { name: "Source", cell: (each) => !each.Outgoing && (brief(each.Source) || NONE) },
    {
      name: "Instance",
      cell: ({ Instance, Node }) =>
        brief(Instance?.replace(/-sidecar-proxy$/, ""), 22, Node && `${Instance} on ${Node}`),
    },
    {
      name: "Destination",
      cell: ({ Outgoing, Destination = service, Target }) =>
        (Outgoing || Destination !== service) && brief(Target ? `${Destination} → ${Target}` : Destination, 30),
    },
    { name: "Version", cell: (each) => brief(each.Version ?? each.Subset, 12) },
    { name: "Request", cell: (each) => mono(brief(`${each.Method ?? each.Protocol} ${each.Path ?? ""}`, 48)) },
    { name: "Status", cell: result },
    { name: "Duration", cell: (each) => `${((each.Duration ?? 0) * 1000).toFixed(1)} ms`, numeric: true },
    { name: "Reason", cell: (each) => brief(each.Reason, 60) },
    { name: "Route", cell: (each) => brief(each.Route, 56) },
    { name: "Intention", cell: (each) => brief(each.Intention, 28) },
    { name: "Trace", cell: (each) => each.TraceID && mono(visible(each.TraceID)) },
  ];
  return all.filter((column) => rows.some(column.cell));
}

/**
 * What the user should know besides the requests.
 * @param {TapUpdate} update
 * @param {TapInstance[]} instances
 */
function notices({ Error: ended, Warning, Interrupted, Incomplete, Omitted }, instances) {
  const reasons = [...new Set(instances.map((each) => each.Reason))].filter(Boolean);
  return [
    ended && notice("bad", `The tap has ended: ${ended}`),
    Warning && notice("warn", `${Warning}. Retrying.`),
    Interrupted && notice("warn", "The tap was interrupted, so more requests may be missing than it has counted."),
    Incomplete && notice("warn", "More requests may be missing: a proxy or its agent restarted or was overloaded."),
    Omitted && notice("warn", `A tap follows ${instances.length} instances. Use the field Instance to choose one.`),
    reasons.map((reason) => {
      const names = instances.filter((each) => each.Reason === reason).map((each) => visible(each.ID));
      return notice("warn", `Not tapped: ${names.join(", ")}: ${reason}.`);
    }),
  ];
}

/**
 * What the page has of a tap. The rows stay when it ends, and when other filters start it again.
 * @typedef {object} Session
 * @property {TappedRequest[]} rows The newest first.
 * @property {number} received
 * @property {boolean} hasFailure Whether a failed request was received.
 * @property {TapInstance[]} instances
 * @property {TapUpdate} last
 * @property {Child} problem Why it has ended, if it has failed.
 */

/** @returns {Session} */
const newSession = () => ({ rows: [], received: 0, hasFailure: false, instances: [], last: {}, problem: null });

/**
 * @param {Session} session
 * @param {TapUpdate} update
 */
function record(session, update) {
  const requests = update.Requests ?? [];
  session.last = update;
  session.instances = update.Instances ?? session.instances;
  session.received += requests.length;
  session.hasFailure ||= requests.some((each) => each.Outcome === "failed" && !each.Outgoing);
  session.rows = [...requests.toReversed(), ...session.rows].slice(0, MAX_ROWS);
}

/**
 * @param {import("../../core/api.js").APIError} error
 * @param {Query} query
 */
function explained(error, query) {
  if (error.isDenial) return failure(error, NEEDS);
  const mayBeJob = error.status === 404 && !query.outgoing;
  return notice("bad", error.message, mayBeJob && hint("For a job or a client, choose the outgoing calls."));
}

/**
 * @param {string} service
 * @param {Session} session
 * @param {Record<string, string>} filters
 * @param {import("./unseen.js").Calls | null} calls
 * @param {boolean} isRunning
 */
function results(service, { rows, received, hasFailure, instances, last, problem }, filters, calls, isRunning) {
  const shown = rows.filter((each) => matches(filters, each));
  const attached = instances.filter((each) => each.State === "attached").length;
  const total = count(instances.length + (last.Omitted ?? 0), "instance");
  const progress = instances.length ? `Attached to ${attached} of ${total}.` : "Starting.";
  const summary = [
    isRunning ? progress : "Stopped.",
    `${count(received, "request")} received, ${number(last.Dropped ?? 0)} dropped.`,
    received > MAX_ROWS ? `The table keeps the newest ${MAX_ROWS}.` : "",
    shown.length < rows.length ? `The filters hide ${number(rows.length - shown.length)}.` : "",
  ];
  const incoming = filters.outgoing ? null : calls;
  const failed = incoming && !hasFailure && ["", "failed"].includes(filters.outcome) && failedAtCallers(incoming);
  const list = table("requests", columns(service, shown), shown);
  list.tabIndex = 0; // it may scroll sideways
  const waiting = isRunning && !failed && state("Waiting for requests", "Proxies attach within five seconds.");
  return [
    h(
      "div",
      { class: "stack" },
      h("p", { class: "hint" }, summary.join(" ")),
      problem,
      notices(last, instances),
      failed,
      incoming && sentOn(incoming),
    ),
    h("div", { class: "stack" }, shown.length ? list : waiting),
  ];
}

/** @type {View} */
export function tap(signal, service) {
  const outcomes = ["ok", "failed", "denied"].map((each) => /** @type {[string, string]} */ ([each, each]));
  /** @type {[parameter: string, label: string, control: HTMLInputElement | HTMLSelectElement][]} */
  const filters = [
    [
      "outgoing",
      "Direction",
      select(
        [
          ["", "Incoming calls"],
          ["true", "Outgoing calls"],
        ],
        "",
      ),
    ],
    ["outcome", "Outcome", select([["", "Any outcome"], ...outcomes], "")],
    ["path", "Path prefix", input("", { placeholder: "Path prefix" })],
    ["status", "Status", input("", { placeholder: "Status: 404, 5xx" })],
    ["source", "Source", input("")],
    ["destination", "Destination", input("")],
    ["instance", "Instance", input("")],
    ["method", "Method", input("")],
    ["route", "Route", input("")],
    ["min-duration", "Minimum duration", input("", { placeholder: "250ms" })],
  ];
  const [common, further] = [filters.slice(0, 4), filters.slice(4)];
  for (const [name, , control] of filters) control.value = param(name);
  for (const [, label, control] of common) control.ariaLabel = label;
  const query = () => Object.fromEntries(filters.map(([name, , control]) => [name, control.value.trim()]));
  const given = () => Object.fromEntries(Object.entries(query()).filter(([, value]) => value));
  const advice = "A tap shows each request as it ends, without its query, headers or body. It is audited.";
  const output = h("div", { class: "stack tight" }, state("No tap is running", advice));
  const command = h("div");
  const more = h(
    "div",
    { class: "card form", hidden: !further.some(([name]) => param(name)) },
    row(further.map(([, label, control]) => field(label, control))),
    command,
  );
  const expand = h(
    "button",
    { type: "button", class: "button", "aria-expanded": String(!more.hidden) },
    "More filters",
  );
  expand.onclick = () => {
    expand.ariaExpanded = String(!more.toggleAttribute("hidden"));
  };
  const showCommand = () => patch(command, commandBlock(lictor("connect tap", given(), service)));
  const submit = h("button", { type: "submit", class: "button primary" }, "Start tap");
  const stop = button("Stop", () => running?.stop.abort());
  /** @type {{stop: AbortController, filters: string} | null} */
  let running = null;
  /** @type {Session | null} */
  let session = null;
  /** @type {import("./unseen.js").Calls | null} */
  let calls = null;

  function draw() {
    const hasFocus = [submit, stop].some((each) => each === document.activeElement);
    const [shown, other] = running ? [stop, submit] : [submit, stop];
    other.replaceWith(shown);
    if (hasFocus) shown.focus();
    if (session) patch(output, results(service, session, query(), calls, Boolean(running)));
  }

  /** @param {Session} continued */
  function start(continued) {
    if (!session) followCalls();
    running?.stop.abort();
    const [started, filters] = [{ stop: new AbortController(), filters: JSON.stringify(query()) }, given()];
    const until = AbortSignal.any([signal, started.stop.signal]);
    [running, session] = [started, continued];
    draw();
    const onUpdate = (/** @type {TapUpdate} */ update) => {
      record(continued, update);
      draw();
    };
    lines(`lictor/tap/${service}`, { query: filters, signal: until }, onUpdate)
      .catch((error) => {
        if (!until.aborted) continued.problem = explained(error, filters);
      })
      .finally(() => {
        if (running === started) running = null;
        draw();
      });
  }

  function followCalls() {
    const onCalls = (/** @type {import("./unseen.js").Calls | Unavailable | null} */ found) => {
      calls = found && "callers" in found ? found : null;
      draw();
    };
    watch(callsTo(service), signal, onCalls, () => onCalls(null));
  }

  function oninput() {
    setParams(query());
    showCommand();
    draw();
  }

  /** The proxies filter too, so a running tap starts again with the new filters. */
  function onchange() {
    if (session && running && running.filters !== JSON.stringify(query())) start(session);
  }

  /** @param {SubmitEvent} event */
  function onsubmit(event) {
    event.preventDefault();
    if (running) onchange();
    else start(newSession());
  }

  const bar = h(
    "div",
    { class: "toolbar" },
    common.map(([, , control]) => control),
    expand,
    submit,
  );
  showCommand();
  if (hasParam("start")) {
    setParams({ start: null }); // or the back button would start another
    start(newSession());
  }
  return [h("form", { class: "stack tight", onsubmit, oninput, onchange }, bar, more), output];
}
