/** What surrounds every page: navigation, datacenter, account, theme, connection state and shortcuts. */

import { read } from "../core/api.js";
import { contact } from "../core/contact.js";
import { h, patch, replace } from "../core/dom.js";
import { exactTime } from "../core/format.js";
import { identity } from "../core/identity.js";
import { datacenter, navigate, segments, to } from "../core/location.js";
import { settings } from "../core/session.js";
import * as sources from "../core/sources.js";
import { askToDiscard, dialog, select } from "./form.js";
import { icon } from "./icons.js";
import { button, facts, link } from "./page.js";
import { notice } from "./states.js";

/** @type {Record<string, [path: import("./icons.js").IconName, text: string, shortcut: string][]>} */
const MENU = {
  Registry: [
    ["services", "Services", "s"],
    ["nodes", "Nodes", "n"],
    ["maintenance", "Maintenance", "m"],
    ["kv", "Key/Value", "k"],
  ],
  Mesh: [
    ["topology", "Topology", "t"],
    ["intentions", "Intentions", "i"],
    ["config", "Config entries", "c"],
    ["proxies", "Proxies", "p"],
    ["certificates", "Certificates", "e"],
  ],
  Cluster: [
    ["servers", "Servers", "r"],
    ["datacenters", "Datacenters", "f"],
    ["doctor", "Doctor", "d"],
    ["acls", "Access control", "a"],
    ["audit", "Audit log", "l"],
  ],
};
const PAGES = Object.values(MENU).flat();
const THEME = "lictor.theme";
const ICON = new URL("../icon.svg", import.meta.url).pathname;

/** Build the frame. `show` puts a page into it. */
export function frame() {
  // The page's own link is relative, and a browser resolves it again whenever the address changes.
  document.querySelector('link[rel="icon"]')?.setAttribute("href", ICON);
  const main = h("main", { class: "stack", tabindex: -1 });
  const menu = h("nav", { "aria-label": "Main" });
  const [account, place, banner] = [h("div"), h("div", { class: "datacenter" }), h("div", { class: "banner" })];
  const brand = h("a", { class: "brand" }, h("img", { src: ICON, alt: "" }), "Lictor");
  const toggle = button("Menu", () => setMenu(toggle.ariaExpanded !== "true"), "menu-toggle");
  const setMenu = (/** @type {boolean} */ open) => toggle.setAttribute("aria-expanded", String(open));
  const help = h(
    "button",
    {
      type: "button",
      class: "button small",
      title: "Keyboard shortcuts",
      "aria-label": "Keyboard shortcuts",
      onclick: showShortcuts,
    },
    "?",
  );
  const footer = h("div", { class: "sidebar-footer" }, account, h("div", { class: "cluster" }, themeChoice(), help));
  document.body.append(
    button("Skip to content", () => main.focus(), "skip"),
    h("aside", { class: "sidebar" }, h("div", { class: "sidebar-top" }, brand, place, toggle), menu, footer),
    h("div", { class: "content" }, banner, main),
    h("div", { class: "toasts", role: "status" }),
  );

  function showContact() {
    document.body.classList.toggle("stale", contact.state !== "current");
    patch(banner, outage());
  }
  contact.addEventListener("change", showContact);
  identity.addEventListener("change", () => patch(account, accountLink()));
  listenForShortcuts();

  const datacenters = read(sources.datacenters);

  /** @param {Child} page */
  return function show(page) {
    const first = !main.hasChildNodes();
    replace(main, page);
    patch(menu, menuItems());
    setMenu(false);
    brand.setAttribute("href", to(["services"]));
    datacenters.then((names) => replace(place, datacenterChoice(names)));
    showContact();
    scrollTo(0, 0);
    if (!first) main.querySelector("h1")?.focus({ preventScroll: true }); // so that a screen reader announces the page
  };
}

function menuItems() {
  return Object.entries(MENU).map(([group, pages]) => [
    h("p", { class: "menu-group" }, group),
    pages.map(([path, text]) =>
      h(
        "a",
        { href: to(path === "kv" ? [path, ""] : [path]), "aria-current": segments()[1] === path && "page" },
        icon(path),
        text,
      ),
    ),
  ]);
}

/** @param {string[]} known */
function datacenterChoice(known) {
  const names = [...new Set([...known, datacenter()])];
  if (names.length === 1) return h("span", { class: "tag", title: "Datacenter" }, names[0]);
  const menu = select(
    names.map((name) => [name, name]),
    datacenter(),
    {
      "aria-label": "Datacenter",
      onchange: () => {
        const address = to([segments()[1] ?? "services"], {}, menu.value);
        menu.value = datacenter(); // until the user has left
        askToDiscard(() => navigate(address));
      },
    },
  );
  return menu;
}

/** Why the page is not current; null if it is, or will be known in a moment. */
function outage() {
  const since = exactTime(new Date(contact.since));
  if (contact.state === "lost") {
    const fault = h("strong", {}, "Disconnected: the agent does not respond, so the cluster's state is unknown. ");
    return notice("bad", fault, `Its last response was at ${since}. This page reconnects by itself.`);
  }
  if (contact.state !== "no-leader") return null;
  return notice(
    "bad",
    h("strong", {}, `No leader: writes fail in ${datacenter()}, and what you see may be out of date. `),
    `This page noticed it at ${since}. `,
    ["See ", link("Servers", to(["servers"])), " and the ", link("doctor", to(["doctor"])), "."],
  );
}

const ACCOUNTS = {
  none: "Log in",
  recovery: "Recovery token",
  missing: "Token not found",
  cached: "Token not confirmed",
  refused: "Token not confirmed",
  pending: "…",
};

function accountLink() {
  const { current } = identity;
  const isToken = current.kind === "token";
  const name = isToken ? current.token.Description || current.token.AccessorID.slice(0, 8) : ACCOUNTS[current.kind];
  return h(
    "a",
    {
      href: to(["login"], {}, settings.datacenter),
      class: "account",
      title: (isToken || current.kind === "recovery") && "Your token",
    },
    icon("acls"),
    h("span", { class: current.kind === "missing" && "text-bad" }, name),
  );
}

function themeChoice() {
  const menu = select(
    [
      ["", "System theme"],
      ["light", "Light"],
      ["dark", "Dark"],
    ],
    localStorage.getItem(THEME) ?? "",
    {
      "aria-label": "Theme",
      onchange: () => {
        localStorage.setItem(THEME, menu.value);
        apply();
      },
    },
  );
  const apply = () => document.documentElement.setAttribute("data-theme", menu.value);
  apply();
  return menu;
}

function showShortcuts() {
  /** @type {[string, string][]} */
  const keys = PAGES.map(([, text, key]) => [text, `g ${key}`]);
  keys.unshift(["Search", "/"], ["This list", "?"]);
  dialog(new AbortController().signal, "Keyboard shortcuts", (close) =>
    h(
      "div",
      { class: "form" },
      facts(...keys.map(([text, key]) => /** @type {[string, Child]} */ ([text, h("kbd", {}, key)]))),
      h("div", {}, button("Close", close)),
    ),
  );
}

function listenForShortcuts() {
  let previous = "";
  addEventListener("keydown", (event) => {
    const typing = event.target instanceof Element && event.target.closest("input, textarea, select, dialog");
    if (typing || event.ctrlKey || event.metaKey || event.altKey) return;
    const page = previous === "g" && PAGES.find(([, , key]) => key === event.key);
    const search = document.querySelector('main input[type="search"]');
    previous = event.key;
    if (page) askToDiscard(() => navigate(to([page[0]])));
    else if (event.key === "?") showShortcuts();
    else if (event.key === "/" && search instanceof HTMLElement) search.focus();
    else return;
    event.preventDefault();
  });
}
