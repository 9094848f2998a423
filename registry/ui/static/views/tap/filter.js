/** A tap's filters, applied to the requests that the page already has. No DOM. */

/** @type {Record<string, number>} Seconds. */
const UNITS = { ns: 1e-9, us: 1e-6, µs: 1e-6, μs: 1e-6, ms: 1e-3, s: 1, m: 60, h: 3600 };

/** @param {string} text A duration such as `1m30s`; 0 if it is none. */
const secondsOf = (text) =>
  [...text.matchAll(/(\d*\.?\d+)(ns|us|µs|μs|ms|s|m|h)/g)].reduce(
    (sum, [, amount, unit]) => sum + Number(amount) * UNITS[unit],
    0,
  );

/**
 * Whether `request` meets the conditions, as a proxy decides it.
 * @param {Record<string, string>} filters By the names of their parameters. An empty one always holds.
 * @param {TappedRequest} request
 */
export function matches(filters, request) {
  const exact = [
    [filters.source, request.Source],
    [filters.destination, request.Destination],
    [filters.instance, request.Instance],
    [filters.method.toUpperCase(), request.Method],
    [filters.outcome, request.Outcome],
    [filters.route, request.Route],
  ];
  return (
    Boolean(filters.outgoing) === Boolean(request.Outgoing) &&
    exact.every(([filter, value]) => !filter || filter === value) &&
    (request.Path ?? "").startsWith(filters.path) &&
    String(request.Status ?? 0).startsWith(filters.status.replace(/x{1,2}$/i, "")) &&
    (request.Duration ?? 0) >= secondsOf(filters["min-duration"])
  );
}
