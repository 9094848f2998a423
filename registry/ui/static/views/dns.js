/** What DNS answers for a service, and why it leaves an instance out. */

import { address, badge, mono, toneOf } from "../components/badges.js";
import { field, form, input, row, select } from "../components/form.js";
import { live } from "../components/live.js";
import { code, facts } from "../components/page.js";
import { notice } from "../components/states.js";
import { pagedTable, sortBy } from "../components/table.js";
import { h } from "../core/dom.js";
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

/**
 * A sentence of the agent, whose commands are between backquotes.
 * @param {string} text
 */
const withCommands = (text) => text.split("`").map((part, index) => (index % 2 ? mono(part) : part));

/** @param {DNSExplanation} found */
function response({ Rcode, Answers, Unseen }) {
  if (Answers.length) return badge(Rcode, "good");
  if (Unseen) return badge(`${Rcode}, as far as is known`, "warn");
  return badge(Rcode === "NOERROR" ? "NOERROR, but no answer" : Rcode, "bad");
}

/** @type {View} */
export function dns(signal, service) {
  const place = datacenter() === settings.datacenter ? "" : `${datacenter()}.`;
  const label = service.replaceAll("\\", "\\\\"); // a backslash begins an escape
  const name = input(param("name") || `${label}.service.${place}${settings.domain}`, { required: true });
  const type = select(
    ["SRV", "A", "AAAA"].map((each) => [each, each]),
    param("type"),
  );
  return [
    live(signal, [sources.dns(name.value, type.value)], (found) => [
      facts(
        ["Response", response(found)],
        found.Reason && ["Reason", found.Reason],
        found.Fix && ["Fix", h("span", {}, withCommands(found.Fix))],
        found.Unseen && ["Not checked", found.Unseen],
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
