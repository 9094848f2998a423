/** Starts the UI, and shows the view for the address. */

import { askToDiscard, hasUnsaved, toast } from "./components/form.js";
import { frame } from "./components/frame.js";
import { heading, linkButton } from "./components/page.js";
import { state } from "./components/states.js";
import { startHeartbeat } from "./core/heartbeat.js";
import { followIdentity } from "./core/identity.js";
import { here, interceptLinks, navigate, navigation, segments, to } from "./core/location.js";
import { session, settings } from "./core/session.js";
import { aclList } from "./views/acl/lists.js";
import { login, seesNothing } from "./views/acl/login.js";
import { aclRecord } from "./views/acl/record.js";
import { certificates } from "./views/certificates.js";
import { configEntry, configList, createConfigEntry } from "./views/config.js";
import { datacenters } from "./views/datacenters.js";
import { doctor } from "./views/doctor.js";
import { audit } from "./views/history/audit.js";
import { configHistory } from "./views/history/config.js";
import { instance } from "./views/instance.js";
import { createIntention, intention } from "./views/intentions/detail.js";
import { explain } from "./views/intentions/explain.js";
import { intentionList } from "./views/intentions/list.js";
import { kv } from "./views/kv/pages.js";
import { maintenanceList } from "./views/maintenance.js";
import { node, nodeList } from "./views/nodes.js";
import { proxies } from "./views/proxies.js";
import { servers } from "./views/servers.js";
import { service } from "./views/service.js";
import { serviceList } from "./views/services.js";
import { topology } from "./views/topology/page.js";

/**
 * Paths below the datacenter; the first match wins. A view gets the segments that `:` and `*` match.
 * @type {[string, View][]}
 */
const ROUTES = [
  ["services", serviceList],
  ["services/:/instances/:/:/*", instance],
  ["services/:/*", service],
  ["nodes", nodeList],
  ["nodes/:/*", node],
  ["maintenance", maintenanceList],
  ["kv/*", kv],
  ["topology", topology],
  ["intentions", intentionList],
  ["intentions/create", createIntention],
  ["intentions/explain", explain],
  ["intentions/:", intention],
  ["config", configList],
  ["config/create", createConfigEntry],
  ["config/:/:", configEntry],
  ["config/:/:/history", configHistory],
  ["audit", audit],
  ["proxies", proxies],
  ["certificates", certificates],
  ["servers", servers],
  ["overview/*", servers],
  ["datacenters", datacenters],
  ["doctor", doctor],
  ["acls/:/:", aclRecord],
  ["acls/*", aclList],
  ["login", login],
];

/**
 * The variable segments of `path`; null if it does not match.
 * @param {string[]} pattern
 * @param {string[]} path
 */
function match(pattern, path) {
  const parts = [];
  for (const [index, wanted] of pattern.entries()) {
    if (wanted === "*") return [...parts, ...path.slice(index)];
    if (!path[index] || (wanted !== ":" && wanted !== path[index])) return null;
    if (wanted === ":") parts.push(path[index]);
  }
  return path.slice(pattern.length).some(Boolean) ? null : parts;
}

/**
 * @param {AbortSignal} signal
 * @param {string[]} path
 */
function page(signal, path) {
  for (const [pattern, view] of ROUTES) {
    const parts = match(pattern.split("/"), path);
    if (parts) return view(signal, ...parts);
  }
  return [
    heading("Page not found"),
    state("There is no page at this address", "Check the link.", linkButton("Go to services", to(["services"]))),
  ];
}

const show = frame();
let visit = new AbortController();

function route() {
  visit.abort();
  visit = new AbortController();
  const path = segments().slice(1);
  if (path.some(Boolean)) show(page(visit.signal, path));
  else navigate(to(["services"]), { replace: true });
}

navigation.addEventListener("navigate", route);
interceptLinks(hasUnsaved, askToDiscard);
startHeartbeat();
if (settings.aclEnabled) followIdentity();
session.addEventListener("elsewhere", () => {
  toast("Another tab has logged in or out");
  if (!hasUnsaved()) route();
});

// Without a leader the answer takes long. The page is shown meanwhile, and a late answer still leads to the login.
const isAtLogin = () => segments()[1] === "login";
const leadsToLogin = (isAtLogin() ? Promise.resolve(false) : seesNothing()).then((isNeeded) => {
  if (isNeeded && !isAtLogin()) navigate(to(["login"], { next: here() }), { replace: true });
  return isNeeded;
});
if (!(await Promise.race([leadsToLogin, new Promise((resolve) => setTimeout(resolve, 2000))]))) route();
