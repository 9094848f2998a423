/** The certificates of the mesh's CA, and when they expire. */

import { badge, mono, time } from "../components/badges.js";
import { live } from "../components/live.js";
import { code, facts, heading, link, section } from "../components/page.js";
import { state } from "../components/states.js";
import { table } from "../components/table.js";
import { h } from "../core/dom.js";
import { to } from "../core/location.js";
import * as sources from "../core/sources.js";
import { validity } from "../core/x509.js";

/** The share of its lifetime below which a certificate counts as expiring. */
const EXPIRING = 0.1;

/**
 * @param {Date} from
 * @param {Date} until
 */
function status(from, until) {
  const left = (until.getTime() - Date.now()) / (until.getTime() - from.getTime());
  if (left <= 0) return badge("expired", "bad");
  return left < EXPIRING ? badge("expires soon", "warn") : badge("valid", "good");
}

/** @param {Roots} found */
function authority({ TrustDomain, Roots: roots }) {
  if (!roots?.length)
    return state("The mesh has no certificate authority", "Set connect.enabled = true on the servers.");
  const active = roots.find((root) => root.Active) ?? roots[0];
  const rows = roots
    .toSorted((a, b) => Number(b.Active) - Number(a.Active))
    .flatMap((root) => [
      { name: root.Name, root, use: root.Active ? "active root" : "previous root", period: validity(root.RootCert) },
      ...(root.IntermediateCerts ?? []).map((pem) => ({
        name: `Intermediate of ${root.Name}`,
        root,
        use: "intermediate",
        period: validity(pem),
      })),
    ]);
  return [
    facts(
      ["Trust domain", mono(TrustDomain)],
      ["Active root", mono(active.ID)],
      ["Key", `${active.PrivateKeyType.toUpperCase()} ${active.PrivateKeyBits}`],
    ),
    table(
      "certificates",
      [
        { name: "Certificate", cell: (row) => h("strong", {}, row.name) },
        { name: "Use", cell: (row) => badge(row.use, row.use === "active root" ? "info" : "plain") },
        { name: "Status", cell: ({ period }) => status(period[0], period[1]) },
        { name: "Issued", cell: ({ period }) => time(period[0]) },
        {
          name: "Expires",
          cell: ({ period }) => [
            time(period[1]),
            h("span", { class: "muted" }, ` · ${period[1].toISOString().slice(0, 10)}`),
          ],
        },
      ],
      rows,
    ),
    section("Active root", code("PEM", active.RootCert)),
  ];
}

/** @type {View} */
export function certificates(signal) {
  const summary = [
    "The CA of the mesh. Agents renew the certificates of the ",
    link("proxies", to(["proxies"], { sort: "Certificate expires" })),
    " by themselves.",
  ];
  return [heading("Certificates", { summary }), live(signal, [sources.roots], authority)];
}
