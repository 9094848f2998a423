/** Sessions: those of a node, and the one that holds a key's lock. */

import { mono } from "../components/badges.js";
import { otherColumn, otherFacts } from "../components/fields.js";
import { confirm, toast } from "../components/form.js";
import { live, once } from "../components/live.js";
import { button, facts, link, section } from "../components/page.js";
import { notice } from "../components/states.js";
import { table } from "../components/table.js";
import { APIError, mayAccess, read, request } from "../core/api.js";
import { h } from "../core/dom.js";
import { count } from "../core/format.js";
import { to } from "../core/location.js";
import { curl } from "../core/shell.js";
import * as sources from "../core/sources.js";
import { locks, readLocks } from "./kv/locks.js";
import { keyAddress } from "./kv/store.js";

/** @typedef {import("./kv/locks.js").Locks} Locks */

const SHOWN = ["ID", "Name", "Node", "TTL", "Behavior", "LockDelay"];
const MAX_KEYS = 10;

/** @param {Session} session */
export const holderOf = ({ Name, ID, Node }) => `${Name || `session ${ID}`} on ${Node}`;

/** @param {Session} session */
const lockDelay = ({ LockDelay }) => `${LockDelay / 1e9}s`;

/**
 * The first of `keys` as links.
 * @param {string[]} keys
 * @param {number} omitted How many more there are.
 */
function keyList(keys, omitted) {
  const more = Math.max(keys.length - MAX_KEYS, 0) + omitted;
  return h(
    "ul",
    {},
    keys.slice(0, MAX_KEYS).map((key) => h("li", {}, link(key, keyAddress(key)))),
    more > 0 && h("li", {}, `and ${count(more, "more key")}`),
  );
}

/**
 * @param {Session} session
 * @param {Locks | Unavailable | null} held The locks of this session, and maybe of others.
 */
function keysOf(session, held) {
  if (!held) return null;
  if ("code" in held) return h("span", { class: "muted", title: held.unavailable }, "Not known");
  const keys = held.Locks.filter((lock) => lock.Session === session.ID).map((lock) => lock.Key);
  const none = held.isFiltered ? "None that your token may read" : "None";
  return [
    keys.length > 0 && keyList(keys, 0),
    held.Omitted
      ? h("p", { class: "hint" }, "There may be more.")
      : !keys.length && h("span", { class: "muted" }, none),
  ];
}

/**
 * What ending `session` does to its keys.
 * @param {AbortSignal} signal
 * @param {Session} session
 * @returns {Promise<Child>}
 */
async function effectOfEnd(signal, session) {
  const [verb, holder] = [session.Behavior === "delete" ? "deletes" : "releases", holderOf(session)];
  const delay = session.LockDelay ? `after the lock delay of ${lockDelay(session)}` : "at once";
  let held;
  try {
    held = await readLocks({ session: session.ID }, signal);
  } catch (error) {
    if (!(error instanceof APIError)) throw error;
    return notice("warn", `This ${verb} every key that ${holder} has locked. They cannot be listed: ${error.message}`);
  }
  const keys = held.Locks.map((lock) => lock.Key);
  const hidden = held.isFiltered && notice("warn", `It ${verb} locked keys that your token may not read.`);
  if (!keys.length) return hidden || h("p", {}, `${holder} holds no lock.`);
  return [
    h("p", {}, `This ${verb} ${count(keys.length + held.Omitted, "key")} that ${holder} has locked:`),
    keyList(keys, held.Omitted),
    hidden,
    h("p", {}, `Another client can take a lock ${delay}.`),
  ];
}

/**
 * @param {AbortSignal} signal
 * @param {Session} session
 */
function endButton(signal, session) {
  const path = `session/destroy/${session.ID}`;
  /** @param {Child} effect */
  const ask = (effect) =>
    confirm(signal, "End this session?", {
      detail: [
        effect,
        h("p", {}, "This does not stop the holder. If it still runs, it acts as the holder until it notices."),
      ],
      command: curl("PUT", path),
      action: "End session",
      async submit() {
        await request("PUT", path);
        toast("Ended the session");
      },
    });
  const onclick = ({ detail: clicks = 0 }) =>
    clicks < 2 &&
    effectOfEnd(signal, session).then(ask, (error) => {
      if (!signal.aborted) throw error;
    });
  return button("End session", onclick, "small danger");
}

/**
 * @param {AbortSignal} signal
 * @param {Session[]} sessions
 * @param {Locks | Unavailable | null} held The locks of these sessions.
 */
export function sessionTable(signal, sessions, held) {
  return table(
    "sessions",
    [
      { name: "Session", cell: (row) => [row.Name && h("p", {}, h("strong", {}, row.Name)), mono(row.ID)] },
      { name: "Keys", cell: (row) => keysOf(row, held) },
      { name: "TTL", cell: (row) => row.TTL },
      { name: "On invalidation", cell: (row) => `${row.Behavior} its keys` },
      { name: "Lock delay", cell: lockDelay },
      ...otherColumn(sessions, SHOWN),
      { name: "Action", cell: (row) => endButton(signal, row) },
    ],
    sessions,
  );
}

/**
 * The session `id`, which holds a lock.
 * @type {View}
 */
export function lockHolder(signal, id) {
  /** @type {(session: Session | undefined, held: Locks | Unavailable | null, writable: boolean) => Child} */
  function show(session, held, writable) {
    if (!session) return facts(["Session", mono(id)], ["Holder", "Hidden: needs session:read for its node"]);
    return [
      facts(
        ["Holder", session.Name],
        ["Node", link(session.Node, to(["nodes", session.Node]))],
        ["Session", mono(id)],
        ["Keys", keysOf(session, held)],
        ["TTL", session.TTL],
        ["On invalidation", `${session.Behavior} its keys`],
        ["Lock delay", lockDelay(session)],
        ...otherFacts(session, SHOWN),
      ),
      h(
        "div",
        {},
        writable
          ? endButton(signal, session)
          : h("p", { class: "hint" }, "To end it, a token needs session:write for its node."),
      ),
    ];
  }

  const build = async () => {
    const [first] = await read(sources.session(id), signal);
    const writable = Boolean(first) && (await mayAccess("write", "session", first.Node, signal));
    return live(signal, [sources.session(id), locks({ session: id })], ([session], held) =>
      show(session, held, writable),
    );
  };
  return section("Locked", once(signal, "session:read", build));
}
