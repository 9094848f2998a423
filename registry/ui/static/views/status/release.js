/** What `lictor rollout` has recorded in a service's resolver and splitter, and where its traffic goes. No DOM. */

import { httpMatch, sameName } from "../../core/format.js";

/**
 * The version that a subset stands for, or else its name.
 * @param {ConfigEntry | null} resolver
 * @param {string} subset
 */
export const versionOf = (resolver, subset) => resolver?.Meta?.[`lictor-version-${subset}`] || subset;

/**
 * @param {ConfigEntry | null} resolver
 * @param {{Subset?: string, Datacenter?: string}} series
 */
export const subsetName = (resolver, { Subset, Datacenter }) =>
  `${Subset ? versionOf(resolver, Subset) : "No subset"}${Datacenter ? ` in ${Datacenter}` : ""}`;

/** @param {{Service?: string, Datacenter?: string}} series The calls that another service got. */
export const forwardedName = ({ Service, Datacenter }) => `${Service}${Datacenter ? ` in ${Datacenter}` : ""}`;

/**
 * The rollout in progress, if any. The doctor reports a record that cannot be read.
 * @param {ConfigEntry | null | undefined} splitter
 */
export function rolloutOf(splitter) {
  let state;
  try {
    state = JSON.parse(splitter?.Meta?.["lictor-rollout"] ?? "null");
  } catch {
    return null;
  }
  if (!Array.isArray(state?.steps) || typeof state.step !== "number") return null;
  if (typeof state.old !== "string" || typeof state.new !== "string") return null;
  return /** @type {{old: string, new: string, step: number, steps: number[]}} */ (state);
}

/**
 * The version, or the other service, that a target of the service `name` stands for.
 * @param {string} name
 * @param {ConfigEntry | null} resolver
 * @param {Target} target
 */
export function targetName(name, resolver, { Service, ServiceSubset = "" }) {
  if (!sameName(Service, name)) return `${Service} ${ServiceSubset}`.trim();
  return versionOf(resolver, ServiceSubset || "all instances");
}

/**
 * The percentage of each target, from the node `key` on. It is null for one that only some routes lead to.
 * @param {Chain} chain
 * @returns {Map<Target, number | null>}
 */
export function weightsOf(chain, key = chain.StartNode) {
  const { Routes = [], Splits = [], Resolver } = chain.Nodes[key];
  const found = new Map(Resolver ? [[chain.Targets[Resolver.Target], /** @type {number | null} */ (100)]] : []);
  for (const { Weight, NextNode } of Splits)
    for (const [target] of weightsOf(chain, NextNode)) if (Weight) found.set(target, (found.get(target) ?? 0) + Weight);
  for (const { Definition, NextNode } of Routes) {
    const next = weightsOf(chain, NextNode);
    if (httpMatch(Definition.Match?.HTTP) === httpMatch()) return new Map([...next, ...found, ...next]);
    for (const [target] of next) found.set(target, null);
  }
  return found;
}
