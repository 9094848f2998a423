/** The services of a gateway, in place of the tabs that do not apply to it. */

import { mono } from "../components/badges.js";
import { live, once } from "../components/live.js";
import { link } from "../components/page.js";
import { empty, notice, state } from "../components/states.js";
import { pagedTable } from "../components/table.js";
import { read } from "../core/api.js";
import { NONE, sameName } from "../core/format.js";
import { to } from "../core/location.js";
import * as sources from "../core/sources.js";
import { serviceLink } from "./services.js";
import { load, success } from "./status/header.js";

/** @typedef {{service: string, via: Child}} Backend */

const API = "api-gateway";
const INGRESS = "ingress-gateway";
const MESH = "mesh-gateway";
const TERMINATING = "terminating-gateway";

/** No discovery chain leads through a gateway's own name. */
export const ALL_GATEWAYS = [API, INGRESS, MESH, TERMINATING];
/** The calls through these count for the services behind them. */
export const UNCOUNTED_GATEWAYS = [MESH, TERMINATING];

/**
 * `view` for a service, or the services of a gateway that has one of `kinds`.
 * @param {string[]} kinds
 * @param {View} view
 * @returns {View}
 */
export const unlessGateway = (kinds, view) => (signal, name) =>
  once(signal, "service:read", async () => {
    const [first] = await read({ ...sources.instances(name), query: { limit: 1 }, fallback: [] }, signal);
    const kind = first?.Service.Kind ?? "";
    return kinds.includes(kind) ? gateway(signal, name, kind) : view(signal, name);
  });

/** @type {(kind: string) => Source<GatewayRoute[]>} */
const routes = (kind) => ({ path: `config/${kind}`, needs: "mesh:read" });

/** @type {(name: string) => Source<GatewayLink[] | null>} */
const links = (name) => ({ path: `catalog/gateway-services/${name}`, needs: "service:read" });

/** @type {View} */
function gateway(signal, name, kind) {
  if (kind === MESH) {
    const advice = "It forwards encrypted traffic between datacenters. The calls count for their services, in the ";
    return state("A mesh gateway has no routes or figures", [advice, link("topology", to(["topology"])), "."]);
  }
  if (kind === API) {
    return live(signal, [routes("http-route"), routes("tcp-route"), sources.figures], (http, tcp, figures) =>
      backendTable(name, kind, routed(name, [...http, ...tcp]), figures),
    );
  }
  return live(signal, [links(name), sources.figures], (found, figures) =>
    backendTable(name, kind, (found ?? []).map(linked), figures),
  );
}

/**
 * @param {string} name
 * @param {GatewayRoute[]} all
 * @returns {Backend[]}
 */
function routed(name, all) {
  const attached = all.filter((route) => route.Parents?.some((parent) => sameName(parent.Name, name)));
  return attached.flatMap(({ Kind, Name, Rules, Services }) => {
    const names = [...(Rules ?? []).flatMap((rule) => rule.Services ?? []), ...(Services ?? [])].map((it) => it.Name);
    return [...new Set(names)].map((service) => ({
      service,
      via: link(`${Kind}/${Name}`, to(["config", Kind, Name])),
    }));
  });
}

/**
 * @param {GatewayLink} row
 * @returns {Backend}
 */
const linked = ({ Service, Port, Protocol, Hosts }) => ({
  service: Service.Name,
  via: Boolean(Port) && [`${Protocol} port ${Port} `, mono(Hosts?.join(", "))],
});

/**
 * @param {string} name
 * @param {string} kind
 * @param {Backend[]} backends
 * @param {ServiceTraffic | Unavailable | null} traffic
 */
function backendTable(name, kind, backends, traffic) {
  const entry = link(`${kind}/${name}`, to(["config", kind, name]));
  if (!backends.length) return empty("No service is behind this gateway", ["See its config entry, ", entry, "."]);
  const received = new Map(
    (traffic && "Services" in traffic ? traffic.Services : []).map((it) => [it.Service, it.Inbound]),
  );
  /** @type {(title: string, show: (figures: TrafficFigures) => Child) => Column<Backend>} */
  const figure = (title, show) => ({
    name: title,
    numeric: true,
    cell({ service }) {
      const figures = received.get(service);
      return figures ? show(figures) : NONE;
    },
  });
  /** @type {Column<Backend>[]} */
  const columns = [
    { name: "Service", cell: (row) => serviceLink(row.service), sort: (row) => row.service },
    ...(kind === TERMINATING
      ? [figure("Rate", load), figure("Success", success)]
      : [{ name: "Reached by", cell: (/** @type {Backend} */ row) => row.via }]),
  ];
  const counting = kind === TERMINATING && " Calls through it count for them, with the calls through other gateways.";
  return [
    notice("info", "The gateway ", entry, " leads to these services.", counting),
    pagedTable(["service", "services"], columns, backends),
  ];
}
