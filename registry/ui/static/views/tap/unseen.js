/** The calls to a service that a tap of it cannot show, since they do not reach its proxies. */

import { link } from "../../components/page.js";
import { notice } from "../../components/states.js";
import { read } from "../../core/api.js";
import { h } from "../../core/dom.js";
import { count, number } from "../../core/format.js";
import { to } from "../../core/location.js";
import * as sources from "../../core/sources.js";
import { forwardedName } from "../status/release.js";
import { unitOf } from "../status/symptoms.js";
import { OUTSIDE } from "../topology/traffic.js";

/** @typedef {{figures?: ServiceFigures, callers: string[]}} Calls `callers` are those whose calls fail. */

const MAX_CALLERS = 5;

/** @param {{Failures: number, Recovered?: boolean} | undefined} figures */
const isFailing = (figures) => Boolean(figures?.Failures && !figures.Recovered);

/**
 * @param {string} service
 * @returns {Source<Calls | Unavailable | null>}
 */
export const callsTo = (service) =>
  sources.orUnavailable(`calls/${service}`, async (signal) => {
    const figures = (await read(sources.serviceTraffic(service), signal)).Services.at(0);
    if (!isFailing(figures?.Inbound)) return { figures, callers: [] };
    const { Edges } = await read({ ...sources.traffic, query: { service } }, signal);
    const failing = Edges.filter((edge) => edge.Destination === service && edge.Source !== OUTSIDE && isFailing(edge));
    return { figures, callers: [...new Set(failing.map((edge) => edge.Source))] };
  });

/**
 * @param {Calls} calls
 * @returns {Child}
 */
export function failedAtCallers({ figures, callers }) {
  const received = figures?.Inbound;
  if (!received || !isFailing(received)) return null;
  const query = { outgoing: "true", outcome: "failed", start: true };
  return notice(
    "warn",
    h(
      "p",
      {},
      h(
        "strong",
        {},
        `${number(received.Failures)} of ${count(received.Requests, unitOf(received))} failed in the last minute. `,
      ),
      "This tap has seen no failure. It cannot see a call that fails at its caller, as when no instance is reachable.",
    ),
    callers
      .slice(0, MAX_CALLERS)
      .map((caller) => h("p", {}, link(`Tap the failing calls of ${caller}`, to(["services", caller, "tap"], query)))),
  );
}

/** @param {Calls} calls */
export const sentOn = ({ figures }) =>
  (figures?.Forwarded ?? [])
    .filter((each) => each.Requests)
    .slice(0, MAX_CALLERS)
    .map((each) =>
      notice(
        "info",
        "This tap does not see the calls that are sent on to ",
        link(forwardedName(each), to(["services", each.Service ?? "", "tap"], {}, each.Datacenter)),
        ".",
      ),
    );
