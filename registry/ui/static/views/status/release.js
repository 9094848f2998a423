/** What `lictor rollout` has recorded in a service's resolver and splitter. No DOM. */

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
 * The percentage of each version or service that gets traffic; empty if no entry chooses one.
 * @param {ConfigEntry | null} resolver
 * @param {ConfigEntry | null} splitter
 * @returns {[name: string, weight: number][]}
 */
export function weightsOf(resolver, splitter) {
  const current = resolver?.DefaultSubset;
  if (!splitter) return current ? [[versionOf(resolver, current), 100]] : [];
  return (splitter.Splits ?? []).flatMap(({ Weight, Service, ServiceSubset }) => {
    const own = versionOf(resolver, ServiceSubset || current || "all instances");
    return Weight ? [[Service && Service !== splitter.Name ? Service : own, Weight]] : [];
  });
}
