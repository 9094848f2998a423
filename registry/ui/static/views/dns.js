/** What DNS answers for a service, and why it leaves an instance out. */

import { address, badge, toneOf } from "../components/badges.js";
import { field, form, input, row, select } from "../components/form.js";
import { live } from "../components/live.js";
import { code, facts } from "../components/page.js";
import { notice } from "../components/states.js";
import { pagedTable, sortBy } from "../components/table.js";
import { hostPort } from "../core/format.js";
import { datacenter, here, navigate, param } from "../core/location.js";
import { settings } from "../core/session.js";
import { lictor } from "../core/shell.js";
import * as sources from "../core/sources.js";
import { instanceLink } from "./services.js";

/** @type {Column<DNSExplanation["Considered"][number]>[]} */
const COLUMNS = [
  {
    name: "Instance",
    cell: (each) => instanceLink(each.Node, { Service: each.Service, ID: each.ServiceID }),
    sort: (each) => each.ServiceID,
  },
  { name: "In DNS", cell: (each) => (each.Answered ? badge("answered", "good") : badge("left out", "bad")) },
  { name: "Why", cell: (each) => each.Reason },
  { name: "Health", cell: (each) => badge(each.Status, toneOf(each.Status)) },
  { name: "Address", cell: (each) => address(hostPort(each.Address, each.Port)) },
];

/** @type {View} */
export function dns(signal, service) {
  const place = datacenter() === settings.datacenter ? "" : `${datacenter()}.`;
  const name = input(param("name") || `${service}.service.${place}${settings.domain}`, { required: true });
  const type = select(
    ["SRV", "A", "AAAA"].map((each) => [each, each]),
    param("type"),
  );
  return [
    live(signal, [sources.dns(name.value, type.value)], (found) => [
      facts(
        ["Response", badge(found.Rcode, found.Rcode === "NOERROR" ? "good" : "bad")],
        found.Reason && ["Reason", found.Reason],
        ["TTL", found.TTL === null ? null : `${found.TTL} s`],
        ["Truncated", found.Truncated ? "Yes; clients retry over TCP" : "No"],
      ),
      found.Notes.map((note) => notice("info", note)),
      found.Considered.length > 0 &&
        pagedTable(
          ["instance", "instances"],
          COLUMNS,
          sortBy(found.Considered, (each) => `${each.Answered} ${each.ServiceID}`),
        ),
      found.Answers.length > 0 && code("Answer", found.Answers.toSorted().join("\n")),
    ]),
    form({
      fields: row(field("Name", name), field("Record type", type)),
      action: "Look up",
      command: () => lictor("dns explain", { datacenter: false }, name.value, type.value),
      submit: async () => navigate(here({ name: name.value, type: type.value })),
    }),
  ];
}
