/** One instance of a service: its checks, its sidecar and its upstreams. */

import { address, countChecks, health, metadata, mono, tags } from "../components/badges.js";
import { checkList, checksOf } from "../components/checks.js";
import { otherColumn, otherFacts } from "../components/fields.js";
import { live } from "../components/live.js";
import { facts, heading, link, section } from "../components/page.js";
import { empty } from "../components/states.js";
import { table } from "../components/table.js";
import { sameName } from "../core/format.js";
import { datacenter, to } from "../core/location.js";
import * as sources from "../core/sources.js";
import { maintenanceButton, maintenanceOf } from "./maintenance.js";
import { addressOf, openMark, sidecarFinder } from "./service.js";
import { instanceLink, serviceLink } from "./services.js";

/** @param {Upstream} upstream */
function destination({ DestinationType, DestinationName, Datacenter }) {
  if (DestinationType === "prepared_query") return `Prepared query ${DestinationName}`;
  return link(DestinationName, to(["services", DestinationName], {}, Datacenter || datacenter()));
}

/** @param {NonNullable<Service["Proxy"]>} proxy */
function proxySections(proxy) {
  const [settings, upstreams] = [otherFacts(proxy, ["Upstreams"]), proxy.Upstreams ?? []];
  /** @type {Column<Upstream>[]} */
  const columns = [
    { name: "Service", cell: destination },
    { name: "Datacenter", cell: (row) => row.Datacenter || datacenter() },
    { name: "Local port", cell: (row) => mono(row.LocalBindPort || null) },
    ...otherColumn(upstreams, ["DestinationName", "Datacenter", "LocalBindPort"], { DestinationType: "service" }),
  ];
  return [
    settings.length > 0 && section("Proxy", facts(...settings)),
    upstreams.length > 0 && section("Upstreams", table("upstreams", columns, upstreams)),
  ];
}

/** @type {View} */
export function instance(signal, name, node, id) {
  const target = { Node: node, ServiceID: id, ServiceName: name };
  return [
    heading(id, {
      parents: [
        ["Services", to(["services"])],
        [name, to(["services", name, "instances"])],
      ],
      actions: maintenanceButton(signal, target),
    }),
    maintenanceOf(signal, target),
    live(signal, [sources.instances(name), sources.sidecars(name)], (instances, proxies) => {
      const onNode = instances.filter((each) => sameName(each.Node.Node, node));
      const found =
        onNode.find((each) => each.Service.ID === id) ?? onNode.find((each) => sameName(each.Service.ID, id));
      if (!found)
        return empty("Instance not found", [
          "It may have been deregistered. See the other instances of ",
          serviceLink(name),
          ".",
        ]);
      const sidecar = sidecarFinder(proxies)(found);
      const shown = [
        "ID",
        "Service",
        "Port",
        "Tags",
        "Meta",
        "Proxy",
        found.Service.SocketPath ? "SocketPath" : "Address",
      ];
      return [
        facts(
          ["Health", health(countChecks(checksOf(found, sidecar)))],
          ["Address", [address(addressOf(found)), " ", openMark(found)]],
          ["Node", link(node, to(["nodes", node]))],
          sidecar && ["Sidecar", instanceLink(node, sidecar.Service)],
          ["Tags", tags(found.Service.Tags, Infinity)],
          ["Metadata", metadata(found.Service.Meta)],
          ...otherFacts(found.Service, shown, { EnableTagOverride: false }),
        ),
        section("Health checks", checkList(found.Checks)),
        sidecar && section("Sidecar checks", checkList(sidecar.Checks.filter((check) => check.ServiceID))),
        proxySections((sidecar ?? found).Service.Proxy ?? {}),
      ];
    }),
  ];
}
