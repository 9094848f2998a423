/** A service's declared protocol against the one that its callers speak. No DOM. */

/** @type {Map<string | undefined, {title: string, tone: Tone}>} By `Problem`. */
const MARKS = new Map([
  ["mismatch", { title: "Wrong protocol", tone: "bad" }],
  ["suspected", { title: "Protocol may be wrong", tone: "warn" }],
  ["undeclared", { title: "Protocol not set", tone: "warn" }],
  ["needs-envoy", { title: "Needs Envoy", tone: "warn" }],
  ["unobserved", { title: "Requests not visible", tone: "info" }],
]);

/** The doctor's finding that says the same, less recently. */
export const PROTOCOL_FINDING = "protocol-mismatch";

/** @param {ProtocolStatus | undefined} status */
export const protocolMark = (status) => MARKS.get(status?.Problem);

/** @param {{Protocols?: ProtocolStatus[]} | null} traffic */
export const protocolsOf = (traffic) => new Map(traffic?.Protocols?.map((each) => [each.Service, each]));

/**
 * Figures say `http` for every protocol that has requests.
 * @param {{Protocol: string}} figures
 * @param {ProtocolStatus | undefined} status
 */
export const protocolName = ({ Protocol }, status) =>
  Protocol === "http" && status?.Declared && status.Declared !== "tcp" ? status.Declared : Protocol;
