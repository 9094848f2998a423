/** The live requests of a service. A tap is audited, so it starts only when the user asks. */

import { badge, mono } from "../components/badges.js";
import { field, form, input, row, select } from "../components/form.js";
import { button } from "../components/page.js";
import { failure, notice, state } from "../components/states.js";
import { table } from "../components/table.js";
import { lines } from "../core/api.js";
import { h, patch } from "../core/dom.js";
import { count, NONE, number } from "../core/format.js";
import { lictor } from "../core/shell.js";

const MAX_ROWS = 200;
const NEEDS = "service:write, and for a gateway also access to all services";

/** A caller's text, with escapes for the characters that are invisible or reorder their neighbors. */
const visible = (text = "") =>
  text.replace(/[\p{Cc}\p{Cf}\p{Zl}\p{Zp}]/gu, (char) => `\\u${char.codePointAt(0)?.toString(16).padStart(4, "0")}`);

/** @param {TappedRequest} request */
function result({ Status, GRPCStatus, Outcome }) {
  const code = GRPCStatus === undefined ? (Status ?? "") : `gRPC ${GRPCStatus}`;
  if (Outcome === "ok") return badge(String(code || Outcome), GRPCStatus || (Status ?? 0) >= 400 ? "plain" : "good");
  return badge(`${code} ${visible(Outcome)}`.trim(), Outcome === "denied" ? "warn" : "bad");
}

/** @type {(service: string) => Column<TappedRequest>[]} */
const columns = (service) => [
  { name: "Time (UTC)", cell: (each) => h("span", { class: "mono unbroken" }, visible(each.Time.slice(11, 23))) },
  { name: "Source", cell: (each) => visible(each.Source) || NONE },
  {
    name: "Instance",
    cell: ({ Instance, Node, Destination }) => [
      h("span", { title: Node && `On ${Node}` }, visible(Instance)),
      Destination && Destination !== service && h("p", { class: "hint" }, `to ${visible(Destination)}`),
    ],
  },
  { name: "Request", cell: (each) => mono(visible(`${each.Method ?? each.Protocol} ${each.Path ?? ""}`)) },
  { name: "Status", cell: result },
  { name: "Duration", cell: (each) => `${((each.Duration ?? 0) * 1000).toFixed(1)} ms`, numeric: true },
  { name: "Route", cell: (each) => visible(each.Route) || NONE },
  { name: "Intention", cell: (each) => visible(each.Intention) || NONE },
];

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
 */
function follow(signal, service, query) {
  const [status, content] = [h("div", { class: "stack" }), h("div", { class: "stack" })];
  const stop = new AbortController();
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
    const control = isRunning && button("Stop", () => stop.abort(), "small");
    patch(status, h("p", { class: "cluster" }, control, summary.join(" ")), problem, notices(last, instances));
    const waiting = isRunning && state("Waiting for requests", "Proxies attach within five seconds.");
    patch(content, rows.length ? table("requests", columns(service), rows) : waiting);
  }

  /** @param {TapUpdate} update */
  function onUpdate(update) {
    const requests = update.Requests ?? [];
    [last, instances] = [update, update.Instances ?? instances];
    received += requests.length;
    rows = [...requests.toReversed(), ...rows].slice(0, MAX_ROWS);
    draw(true);
  }

  const either = AbortSignal.any([signal, stop.signal]);
  lines(`lictor/tap/${service}`, { query, signal: either }, onUpdate).then(
    () => draw(false),
    (error) => draw(false, !either.aborted && (error.isDenial ? failure(error, NEEDS) : notice("bad", error.message))),
  );
  return [status, content];
}

/** @type {View} */
export function tap(signal, service) {
  const outcomes = ["ok", "failed", "denied"].map((each) => /** @type {[string, string]} */ ([each, each]));
  /** @type {[parameter: string, label: string, control: HTMLInputElement | HTMLSelectElement][]} */
  const filters = [
    ["source", "Source", input("")],
    ["instance", "Instance", input("")],
    ["method", "Method", input("")],
    ["path", "Path prefix", input("", { placeholder: "/orders" })],
    ["status", "Status", input("", { placeholder: "404 or 5xx" })],
    ["outcome", "Outcome", select([["", "Any"], ...outcomes], "")],
    ["route", "Route", input("")],
    ["min-duration", "Minimum duration", input("", { placeholder: "250ms" })],
  ];
  const query = () => Object.fromEntries(filters.map(([name, , control]) => [name, control.value.trim() || null]));
  const advice = "A tap shows each request as it ends, without its query, headers or body. It is audited.";
  const output = h("div", { class: "stack" }, state("No tap is running", advice));
  let running = new AbortController();
  return [
    form({
      fields: row(filters.map(([, label, control]) => field(label, control))),
      action: "Start tap",
      disposable: true,
      command: () => lictor("connect tap", query(), service),
      submit: async () => {
        running.abort();
        running = new AbortController();
        output.replaceChildren(...follow(AbortSignal.any([signal, running.signal]), service, query()));
      },
    }),
    output,
  ];
}
