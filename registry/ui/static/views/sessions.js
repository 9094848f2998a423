/** Sessions: those of a node, and the one that holds a key's lock. */

import { mono } from "../components/badges.js";
import { otherColumn, otherFacts } from "../components/fields.js";
import { confirm, toast } from "../components/form.js";
import { live, once } from "../components/live.js";
import { button, facts, link, section } from "../components/page.js";
import { table } from "../components/table.js";
import { mayAccess, read, request } from "../core/api.js";
import { h } from "../core/dom.js";
import { to } from "../core/location.js";
import { curl } from "../core/shell.js";
import * as sources from "../core/sources.js";

const SHOWN = ["ID", "Name", "Node", "TTL", "Behavior", "LockDelay"];

/** @param {Session} session */
export const holderOf = ({ Name, ID, Node }) => `${Name || `session ${ID}`} on ${Node}`;

/** @param {Session} session */
const lockDelay = ({ LockDelay }) => `${LockDelay / 1e9}s`;

/**
 * @param {AbortSignal} signal
 * @param {Session} session
 */
function endButton(signal, session) {
  const path = `session/destroy/${session.ID}`;
  const delay = session.LockDelay ? `after its lock delay of ${lockDelay(session)}` : "at once";
  const ask = () =>
    confirm(signal, "End this session?", {
      detail: [
        h(
          "p",
          {},
          `Every key that ${holderOf(session)} has locked is ${session.Behavior === "delete" ? "deleted" : "released"}, and another client can take it ${delay}.`,
        ),
        h("p", {}, "This does not stop the holder. If it still runs, it acts as the holder until it notices."),
      ],
      command: curl("PUT", path),
      action: "End session",
      async submit() {
        await request("PUT", path);
        toast("Ended the session");
      },
    });
  return button("End session", ask, "small danger");
}

/**
 * @param {AbortSignal} signal
 * @param {Session[]} sessions
 */
export function sessionTable(signal, sessions) {
  return table(
    "sessions",
    [
      { name: "Session", cell: (row) => [row.Name && h("p", {}, h("strong", {}, row.Name)), mono(row.ID)] },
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
  /** @type {(session: Session | undefined, writable: boolean) => Child} */
  function show(session, writable) {
    if (!session) return facts(["Session", mono(id)], ["Holder", "Hidden: needs session:read for its node"]);
    return [
      facts(
        ["Holder", session.Name],
        ["Node", link(session.Node, to(["nodes", session.Node]))],
        ["Session", mono(id)],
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
    return live(signal, [sources.session(id)], ([session]) => show(session, writable));
  };
  return section("Locked", once(signal, "session:read", build));
}
