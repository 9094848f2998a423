/** The revisions of a key or config entry, each with what it changed and a way back to it. */

import { badge, time } from "../../components/badges.js";
import { diff } from "../../components/diff.js";
import { live, once } from "../../components/live.js";
import { button, linkButton } from "../../components/page.js";
import { state, writeFailure } from "../../components/states.js";
import { mayAccess } from "../../core/api.js";
import { h, replace } from "../../core/dom.js";
import { here, param } from "../../core/location.js";
import { tokenName } from "./tokens.js";

const STEP = 20;
const MAX_LIMIT = 1000;

/** @type {Record<string, Tone>} By action. */
export const TONES = { create: "good", update: "info", delete: "bad" };

/** How many revisions or changes the page asks for. */
export const limit = () => Math.min(Math.max(Math.trunc(Number(param("limit"))) || STEP, 1), MAX_LIMIT - 1);

/** @param {number} found */
export function showOlder(found) {
  return (
    found > limit() &&
    limit() < MAX_LIMIT - 1 &&
    h("div", {}, linkButton("Show older", here({ limit: limit() * 4 }), "small"))
  );
}

/**
 * Show in `problem` why `attempt` failed, if it does.
 * @param {HTMLElement} problem
 * @param {Promise<void>} attempt
 */
export function reportTo(problem, attempt) {
  return attempt.then(
    () => replace(problem),
    (error) => {
      replace(problem, writeFailure(error));
      problem.scrollIntoView({ block: "nearest" });
    },
  );
}

/**
 * @param {AbortSignal} signal
 * @param {object} subject
 * @param {Source<Revision[]>} subject.source With one revision more than `limit()`.
 * @param {[resource: string, name: string]} subject.permission What a rollback writes.
 * @param {(revision: Revision) => string | null} subject.text
 * @param {(index: number) => Promise<void>} subject.rollBack
 */
export function revisions(signal, { source, permission, text, rollBack }) {
  const problem = h("div", { class: "stack" });

  /** @type {(all: Revision[], writable: boolean) => Child} */
  function list(all, writable) {
    if (!all.length) return state("No history", "It does not exist now, and the history has no change of it.");
    const item = (/** @type {Revision} */ revision, /** @type {number} */ position) => {
      const { Action, Index, Time, Accessor, Purged } = revision;
      const previous = all[position + 1];
      const ask = () => reportTo(problem, rollBack(Index));
      return h(
        "li",
        {},
        h(
          "div",
          { class: "spread" },
          h(
            "span",
            { class: "cluster wide" },
            h("span", {}, badge(Action, TONES[Action]), " ", h("strong", {}, `Index ${Index}`)),
            h("span", { class: "muted" }, Time ? time(Time) : "this write is not in the history"),
            Accessor && h("span", { class: "muted" }, "by ", tokenName(Accessor)),
          ),
          position === 0 ? badge("current") : writable && !Purged && button("Roll back to this", ask, "small"),
        ),
        Purged
          ? h("p", { class: "muted" }, "This value was purged.")
          : diff(previous ? text(previous) : null, text(revision)),
      );
    };
    return [h("ol", { class: "card items" }, all.slice(0, limit()).map(item)), showOlder(all.length)];
  }

  return once(signal, source.needs, async () => {
    const writable = await mayAccess("write", ...permission, signal);
    return [problem, live(signal, [source], (all) => list(all, writable))];
  });
}
