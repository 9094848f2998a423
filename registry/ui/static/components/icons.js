/** Line icons on a grid of 16. They are decoration: the text beside each says the same. */

import { svg } from "../core/dom.js";

const PATHS = {
  services: "M8 1.5 14 4.75v6.5L8 14.5 2 11.25v-6.5zM2 4.75 8 8l6-3.25M8 8v6.5",
  nodes: "M2 3h12v8H2zM5.5 14h5M8 11v3",
  maintenance: "M8 1.75a6.25 6.25 0 1 0 0 12.5 6.25 6.25 0 0 0 0-12.5M6.5 5.5v5M9.5 5.5v5",
  kv: "M2 3h4.5L8 5h6v8H2z",
  topology: "M1.5 6.5h3v3h-3zM11.5 2h3v3h-3zM11.5 11h3v3h-3zM4.5 8c4 0 3-4.5 7-4.5M4.5 8c4 0 3 4.5 7 4.5",
  intentions: "M2 5h11M10.5 2.5 13 5l-2.5 2.5M14 11H3M5.5 8.5 3 11l2.5 2.5",
  config: "M2 4.5h12M2 11.5h12M5.5 2.5v4M10.5 9.5v4",
  proxies: "M5 4h6v8H5zM1 8h4M11 8h4",
  certificates: "M8 2a3.5 3.5 0 1 0 0 7 3.5 3.5 0 0 0 0-7M6 8.5 5 14l3-1.5 3 1.5-1-5.5",
  servers: "M2 2.5h12v4.5H2zM2 9h12v4.5H2zM4.5 4.75h1M4.5 11.25h1",
  datacenters:
    "M8 1.75a6.25 6.25 0 1 0 0 12.5 6.25 6.25 0 0 0 0-12.5M1.75 8h12.5M8 1.75c-3.5 3.5-3.5 9 0 12.5 3.5-3.5 3.5-9 0-12.5",
  doctor: "M1.5 8h3l2-5 3 10 2-5h3",
  acls: "M3.5 7h9v7h-9zM5.5 7V4.5a2.5 2.5 0 0 1 5 0V7",
  audit: "M8 1.75a6.25 6.25 0 1 0 0 12.5 6.25 6.25 0 0 0 0-12.5M8 4.5V8l2.5 1.5",
  key: "M4 1.5h5.5L12.5 4.5v10H4zM6.25 8h4M6.25 11h4",
  chevron: "m6 4 4 4-4 4",
  good: "m3.5 8.5 3 3 6-7",
  warn: "M8 2.5 14.5 13.5h-13zM8 7v2.5M8 11.5v.1",
  bad: "m4 4 8 8M12 4l-8 8",
  plain: "M4.5 8h7",
  info: "M8 7v5M8 4v.1",
};

/** @typedef {keyof typeof PATHS} IconName */

/** @param {IconName} name */
export function icon(name) {
  return svg("svg", { class: "icon", viewBox: "0 0 16 16", "aria-hidden": "true" }, svg("path", { d: PATHS[name] }));
}
