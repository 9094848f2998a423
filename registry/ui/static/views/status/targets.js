/** The healthy instances of each target of a discovery chain. No DOM. */

import { APIError, read, send } from "../../core/api.js";
import { count, number } from "../../core/format.js";
import * as sources from "../../core/sources.js";

/** @typedef {{healthy: number, total: number, viaGateway: boolean}} TargetHealth */
/** @typedef {Record<string, TargetHealth | null | undefined>} ChainHealth By target; null if it is not known. */

/** Each takes a request. */
const MAX_TARGETS = 32;
const GATEWAY = "terminating-gateway";

/**
 * A gateway applies a subset's filter to the instances behind it.
 * @param {Target} target
 * @param {AbortSignal} signal
 * @returns {Promise<TargetHealth | null>}
 */
async function healthOf({ Service, Datacenter: dc, Subset: { Filter, OnlyPassing }, External }, signal) {
  if (External) return null;
  const query = { dc, filter: Filter && `(${Filter}) or Service.Kind == "${GATEWAY}"` };
  try {
    const { text, isFiltered } = await send("GET", `health/connect/${Service}`, { query, signal });
    if (isFiltered) return null;
    /** @type {Instance[]} */
    const found = JSON.parse(text);
    const accepted = OnlyPassing ? ["passing"] : ["passing", "warning"];
    return {
      healthy: found.filter((each) => each.Checks.every((check) => accepted.includes(check.Status))).length,
      total: found.length,
      viaGateway: found.length > 0 && found.every((each) => each.Service.Kind === GATEWAY),
    };
  } catch (error) {
    if (error instanceof APIError) return null;
    throw error;
  }
}

/**
 * @param {string} name
 * @param {AbortSignal} signal
 */
export async function readTargets(name, signal) {
  const { Chain: chain } = await read(sources.chain(name), signal);
  /** @type {ChainHealth} */
  const health = {};
  for (const target of Object.values(chain.Targets).slice(0, MAX_TARGETS))
    health[target.ID] = await healthOf(target, signal);
  return { chain, health };
}

/** @param {TargetHealth} health */
export function healthText({ healthy, total, viaGateway }) {
  if (!total) return "no instance in the mesh";
  return `${number(healthy)} of ${count(total, viaGateway ? "gateway" : "instance")} healthy`;
}

/**
 * The IDs of the targets that get traffic, although neither they nor their failovers have a healthy instance.
 * @param {Chain} chain
 * @param {ChainHealth} health
 */
export function deadEnds(chain, health) {
  const reached = new Set([chain.StartNode]);
  const found = [];
  for (const key of reached) {
    const { Routes = [], Splits = [], Resolver } = chain.Nodes[key];
    for (const each of [...Routes, ...Splits.filter((split) => split.Weight)]) reached.add(each.NextNode);
    if (Resolver && [Resolver.Target, ...(Resolver.Failover?.Targets ?? [])].every((id) => health[id]?.healthy === 0))
      found.push(Resolver.Target);
  }
  return found;
}
