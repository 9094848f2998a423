/** The instances of a service whose checks, or whose sidecars' checks, do not pass. No DOM. */

import { toneOf } from "../../components/badges.js";
import { messageOf, worstFailing } from "../../components/checks.js";
import { count, visible } from "../../core/format.js";
import * as sources from "../../core/sources.js";
import { instanceAddress } from "../services.js";

/**
 * @param {Source<Instance[]>} source
 * @returns {Source<Instance[]>}
 */
const unhealthy = (source) => ({
  ...source,
  query: { filter: "Checks.Status == critical or Checks.Status == warning" },
  poll: 5,
  background: true,
  fallback: [],
});

/** @param {string} name */
export const unhealthyInstances = (name) => unhealthy(sources.instances(name));

/** @param {string} name */
export const unhealthySidecars = (name) => unhealthy(sources.sidecars(name));

/**
 * The worst check of all instances, with a link to its instance.
 * @param {Instance[]} instances
 * @param {Instance[]} proxies
 * @returns {import("./problems.js").Problem[]}
 */
export function checkProblem(instances, proxies) {
  const all = [...instances, ...proxies];
  const check = worstFailing(all.flatMap((each) => each.Checks));
  const found = check && all.find((each) => each.Checks.includes(check));
  if (!check || !found) return [];
  const { Node, Service } = found;
  const idOf = (/** @type {Service} */ service) => service.Proxy?.DestinationServiceID || service.ID;
  const others = new Set(all.map((each) => `${each.Node.Node}\n${idOf(each.Service)}`)).size - 1;
  const subject = `${idOf(Service) === Service.ID ? "Instance" : "The sidecar of"} ${idOf(Service)} on ${Node.Node}`;
  const more = others ? `, and ${count(others, "more instance is", "more instances are")} not healthy` : "";
  const message = messageOf(check).replace(/\s*\n\s*/g, " · ");
  return [
    {
      tone: toneOf(check.Status),
      title: `${subject} ${check.Status === "warning" ? "has a warning" : "is critical"}${more}`,
      cause: visible(message === check.Name ? `Check ${check.Name}` : `${check.Name}: ${message}`),
      link: ["Show its checks", instanceAddress(Node.Node, Service)],
    },
  ];
}
