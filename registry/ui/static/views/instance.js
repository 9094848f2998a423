/** One instance of a service: its checks, its sidecar and its upstreams. */

import { countChecks, health, metadata, mono, tags } from "../components/badges.js";
import { checkList } from "../components/checks.js";
import { live } from "../components/live.js";
import { facts, heading, link, section } from "../components/page.js";
import { empty } from "../components/states.js";
import { table } from "../components/table.js";
import { datacenter, to } from "../core/location.js";
import * as sources from "../core/sources.js";
import { addressOf, instanceLink, sidecarFinder } from "./service.js";
import { serviceLink } from "./services.js";

/** @type {View} */
export function instance(signal, name, node, id) {
  return [
    heading(id, {
      parents: [
        ["Services", to(["services"])],
        [name, to(["services", name, "instances"])],
      ],
    }),
    live(signal, [sources.instances(name), sources.sidecars(name)], (instances, proxies) => {
      const found = instances.find((each) => each.Node.Node === node && each.Service.ID === id);
      if (!found)
        return empty("Instance not found", [
          "It may have been deregistered. See the other instances of ",
          serviceLink(name),
          ".",
        ]);
      const sidecar = sidecarFinder(proxies)(found);
      const upstreams = (sidecar ?? found).Service.Proxy?.Upstreams ?? [];
      return [
        facts(
          ["Health", health(countChecks(found.Checks))],
          ["Address", mono(addressOf(found))],
          ["Node", link(node, to(["nodes", node]))],
          sidecar && ["Sidecar", instanceLink(node, sidecar.Service)],
          ["Tags", tags(found.Service.Tags, Infinity)],
          ["Metadata", metadata(found.Service.Meta)],
        ),
        section("Health checks", checkList(found.Checks)),
        sidecar && section("Sidecar checks", checkList(sidecar.Checks.filter((check) => check.ServiceID))),
        upstreams.length > 0 &&
          section(
            "Upstreams",
            table(
              "upstreams",
              [
                {
                  name: "Service",
                  cell: (row) =>
                    link(
                      row.DestinationName,
                      to(["services", row.DestinationName], {}, row.Datacenter || datacenter()),
                    ),
                },
                { name: "Datacenter", cell: (row) => row.Datacenter || datacenter() },
                { name: "Local port", cell: (row) => mono(row.LocalBindPort) },
              ],
              upstreams,
            ),
          ),
      ];
    }),
  ];
}
