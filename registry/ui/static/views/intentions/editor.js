/** The form of an intention. */

import { conflict } from "../../components/conflict.js";
import { cancelTo, field, form, input, option, row, uniqueID } from "../../components/form.js";
import { mayAccess, read } from "../../core/api.js";
import { h, replace } from "../../core/dom.js";
import { to } from "../../core/location.js";
import * as sources from "../../core/sources.js";
import { readEntry, review, saveCommand, sourceOf } from "./change.js";
import { addressOf } from "./list.js";
import { kept, permissionsEditor } from "./permissions.js";

/**
 * The fields for a source and a destination, which suggest the names of services.
 * @param {AbortSignal} signal
 * @param {string} from
 * @param {string} until
 */
export function serviceFields(signal, from, until, readonly = false) {
  const names = h("datalist", { id: uniqueID() });
  read(sources.serviceNames).then((all) => {
    const services = Object.keys(all).filter((name) => !name.endsWith("-sidecar-proxy"));
    if (!signal.aborted)
      replace(
        names,
        ["*", ...services].map((value) => h("option", { value })),
      );
  });
  const [source, destination] = [from, until].map((value) =>
    input(value, { list: names.id, required: true, readonly }),
  );
  return { source, destination, fields: row(field("Source", source), field("Destination", destination), names) };
}

/** @param {IntentionSource | undefined} source */
function asText(source) {
  return source
    ? JSON.stringify(
        { Action: source.Action, Description: source.Description, Permissions: source.Permissions },
        null,
        2,
      )
    : null;
}

/**
 * @param {AbortSignal} signal
 * @param {string} from
 * @param {string} until
 * @param {ConfigEntry} [stored] The destination's entry, if the intention exists.
 */
export function editor(signal, from, until, stored) {
  const original = stored && sourceOf(stored, from);
  const { source, destination, fields } = serviceFields(signal, from, until, Boolean(original));
  const description = input(original?.Description ?? "", { spellcheck: "true" });
  const permissions = permissionsEditor(original?.Permissions);
  const initial = original?.Permissions ? "http" : (original?.Action ?? "allow");
  const [allow, deny, http] = ["allow", "deny", "http"].map((value) =>
    h("input", { type: "radio", name: "action", value, checked: value === initial, onchange: showRules }),
  );
  const rules = h(
    "fieldset",
    {},
    h("legend", {}, "HTTP permissions"),
    h("p", { class: "hint" }, "The first match decides."),
    permissions.fields,
  );
  /** The destination's entry, as it was last read. */
  let entry = stored;

  function showRules() {
    rules.hidden = rules.disabled = !http.checked;
  }

  /**
   * @param {IntentionSource} [replaced]
   * @returns {IntentionSource}
   */
  const draft = (replaced = original) => ({
    ...replaced,
    Name: source.value,
    Description: description.value || undefined,
    Action: http.checked ? undefined : (allow.checked ? allow : deny).value,
    Permissions: http.checked ? permissions.value() : undefined,
  });

  function command() {
    if (!source.value || !destination.value) throw new Error("Enter a source and a destination.");
    if (entry?.Name === destination.value) return saveCommand(entry, draft());
    if (http.checked) throw new Error("The review shows it, with the other intentions of this destination.");
    return saveCommand({ Kind: "service-intentions", Name: destination.value }, draft());
  }

  /**
   * @param {IntentionSource | undefined} seen The stored intention that the user has agreed to replace.
   * @returns {Promise<Child | void>}
   */
  async function submit(seen) {
    if (!original) for (const end of [source, destination]) end.value = end.value.trim();
    entry = await readEntry(destination.value);
    const now = sourceOf(entry, source.value);
    const isExpected = [seen, draft()].some((each) => asText(each) === asText(now));
    // a token that may not write gets the dry run's refusal, and no offer to replace
    const isConflict = !isExpected && (now || original) && (await mayAccess("write", "intention", entry.Name, signal));
    if (isConflict) return conflict(asText(now), asText(draft()) ?? "", () => submit(now));
    return review(signal, entry, source.value, draft(now));
  }

  showRules();
  return form({
    fields: [
      fields,
      h(
        "fieldset",
        {},
        h("legend", {}, "Action"),
        h(
          "div",
          { class: "cluster wide" },
          option("Allow", allow),
          option("Deny", deny),
          option("Decide by HTTP request", http),
        ),
      ),
      rules,
      field("Description", description),
      kept(stored ?? {}, ["Kind", "Name", "Sources"]),
    ],
    action: "Review",
    command,
    submit: () => submit(original),
    cancel: cancelTo(original ? addressOf(from, until) : to(["intentions"])),
  });
}
