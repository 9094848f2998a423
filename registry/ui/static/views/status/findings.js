/** The doctor's findings, by the services that they are about. No DOM. */

/**
 * For a finding about a call, `services` are its source and its destination.
 * @typedef {Finding & {code: string, title: string, tone: Tone, services: string[]}} ServiceFinding
 */

/**
 * The source and the destination of a finding about a call; otherwise its subject alone.
 * @param {Finding} finding
 */
export const endsOf = ({ Subject }) => Subject.split(" => ");

/**
 * The services in the subject of a finding: both ends of a call, the owner of a config entry, or one service.
 * @param {DoctorCheck} check
 * @param {Finding} finding
 */
export function servicesIn({ Code }, finding) {
  const { Subject } = finding;
  const ends = endsOf(finding);
  if (ends.length > 1) return ends.filter((name) => name !== "*");
  const entry = Subject.match(/^(?:service-\w+|\w+-gateway)\/(.+)/);
  if (entry) return [entry[1]];
  return /^(service-|container-|traffic-|instance-(open|loopback)|protocol-|env-restart-)/.test(Code) ? [Subject] : [];
}

/**
 * Errors first. That calls fail is left out where another finding says why.
 * @param {Diagnosis} diagnosis
 */
export function findingsByService({ Checks: checks, proxies }) {
  const served = new Map(proxies.map((each) => [`${each.Node}/${each.ProxyID}`, [each.Service]]));
  /** @type {ServiceFinding[]} */
  const all = checks.flatMap((check) =>
    check.Findings.map((finding) => ({
      ...finding,
      code: check.Code,
      title: check.Fault ?? `Failed check: ${check.Title}`,
      tone: finding.Severity === "error" ? "bad" : "warn",
      services: served.get(finding.Subject.replace(/ \(node proxy\)$/, "")) ?? servicesIn(check, finding),
    })),
  );
  const bySubject = Map.groupBy(all, (each) => each.Subject);
  /** @type {Map<string, ServiceFinding[]>} */
  const found = new Map();
  for (const each of all.toSorted((a, b) => Number(b.tone === "bad") - Number(a.tone === "bad"))) {
    if (each.code === "traffic-failing" && bySubject.get(each.Subject)?.some((other) => other.code !== each.code))
      continue;
    for (const name of new Set(each.services)) found.set(name, [...(found.get(name) ?? []), each]);
  }
  return found;
}

/**
 * Whether the finding is about a call that the service `name` makes.
 * @param {ServiceFinding} finding
 * @param {string} name
 */
export const isAboutUpstream = ({ Subject }, name) => Subject.startsWith(`${name} => `);
