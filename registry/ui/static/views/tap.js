/** The live requests of a service. A tap is audited, so it starts only when the user asks. */

import { badge, mono } from "../components/badges.js";
import { commandBlock, field, input, row, select } from "../components/form.js";
import { failure, notice, state } from "../components/states.js";
import { table } from "../components/table.js";
import { lines } from "../core/api.js";
import { h, patch } from "../core/dom.js";
import { abridge, count, NONE, number, visible } from "../core/format.js";
import { hasParam, param, setParams } from "../core/location.js";
import { lictor } from "../core/shell.js";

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
 * An element that shows one tap. The rows stay when the tap ends.
 * @param {AbortSignal} signal
 * @param {string} service
 * @param {Query} query
 * @param {() => void} onEnd
 */
function follow(signal, service, query, onEnd) {
  const [status, content] = [h("div", { class: "stack" }), h("div", { class: "stack" })];
  /** @type {TappedRequest[]} */
  let rows = [];
  /** @type {TapInstance[]} */
  let instances = [];
  /** @type {TapUpdate} */
  let last = {};
  let received = 0;

  /** @param {boolean} isRunning */
  function draw(isRunning, /** @type {Child} */ problem = null) {
    const attached = instances.filter((each) => each.State === "attached").length;
    const total = count(instances.length + (last.Omitted ?? 0), "instance");
    const summary = [
      isRunning ? `Attached to ${attached} of ${total}.` : "Stopped.",
      `${count(received, "request")} received, ${number(last.Dropped ?? 0)} dropped.`,
      received > MAX_ROWS ? `The table keeps the newest ${MAX_ROWS}.` : "",
    ];
    patch(status, h("p", { class: "hint" }, summary.join(" ")), problem, notices(last, instances));
    const waiting = isRunning && state("Waiting for requests", "Proxies attach within five seconds.");
    const list = table("requests", columns(service, rows), rows);
    list.tabIndex = 0; // it may scroll sideways
    patch(content, rows.length ? list : waiting);
  }

  /** @param {TapUpdate} update */
  function onUpdate(update) {
    const requests = update.Requests ?? [];
    [last, instances] = [update, update.Instances ?? instances];
    received += requests.length;
    rows = [...requests.toReversed(), ...rows].slice(0, MAX_ROWS);
    draw(true);
  }

  /** @param {import("../core/api.js").APIError} error */
  function explained(error) {
    if (error.isDenial) return failure(error, NEEDS);
    const mayBeJob = error.status === 404 && !query.outgoing;
    return notice("bad", error.message, mayBeJob && hint("For a job or a client, choose the outgoing calls."));
  }

  lines(`lictor/tap/${service}`, { query, signal }, onUpdate)
    .then(
      () => draw(false),
      (error) => draw(false, !signal.aborted && explained(error)),
    )
    .finally(onEnd);
  return [status, content];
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
  const query = () => Object.fromEntries(filters.map(([name, , control]) => [name, control.value.trim() || null]));
  const advice = "A tap shows each request as it ends, without its query, headers or body. It is audited.";
  const output = h("div", { class: "stack tight" }, state("No tap is running", advice));
  const [toggle, command] = [h("button", { type: "submit" }), h("div")];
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
  const showCommand = () => patch(command, commandBlock(lictor("connect tap", query(), service)));
  /** @type {AbortController | null} */
  let running = null;

  /** @param {AbortController | null} tap The filters of a running tap cannot change. */
  function setRunning(tap) {
    running = tap;
    toggle.textContent = tap ? "Stop" : "Start tap";
    toggle.className = tap ? "button" : "button primary";
    for (const [, , control] of filters) control.disabled = Boolean(tap);
  }

  /** @param {SubmitEvent} event */
  function onsubmit(event) {
    event.preventDefault();
    toggle.focus();
    if (running) running.abort();
    else start();
  }

  function start() {
    const stop = new AbortController();
    setRunning(stop);
    output.replaceChildren(...follow(AbortSignal.any([signal, stop.signal]), service, query(), () => setRunning(null)));
  }

  setRunning(null);
  showCommand();
  if (hasParam("start")) {
    setParams({ start: null }); // or the back button would start another
    start();
  }
  const bar = h(
    "div",
    { class: "toolbar" },
    common.map(([, , control]) => control),
    expand,
    toggle,
  );
  return [h("form", { class: "stack tight", onsubmit, oninput: showCommand }, bar, more), output];
}
