/** Creates and edits a key, with check-and-set. */

import { diff, notSaved } from "../../components/diff.js";
import { numberedField } from "../../components/editor.js";
import { cancelTo, checkbox, confirm, field, form, input, option, textarea, toast } from "../../components/form.js";
import { hasPrivateKey } from "../../components/secrets.js";
import { notice } from "../../components/states.js";
import { fromBase64, toText } from "../../core/bytes.js";
import { h, patch } from "../../core/dom.js";
import { fitsInURL, navigate } from "../../core/location.js";
import { addressOf, keyAddress, put, readKey } from "./store.js";
import { syntaxCheck } from "./syntax.js";

/** Milliseconds without typing before the draft is compared and checked. */
const PAUSE = 250;

/**
 * How a value is put into a text field, which turns every line end into LF. One that would not
 * survive that is edited as base64.
 * @param {string} base64
 */
function editable(base64) {
  const text = toText(fromBase64(base64));
  const crlf = text?.includes("\r") ?? false;
  if (text === null || (crlf && /\r(?!\n)|(?<!\r)\n/.test(text))) return { text: base64, binary: true, crlf: false };
  return { text: text.replaceAll("\r\n", "\n"), binary: false, crlf };
}

/**
 * @param {AbortSignal} signal
 * @param {string} folder Where a new key goes.
 * @param {KVEntry} [entry] The key to edit.
 */
export function editor(signal, folder, entry) {
  const original = editable(entry?.Value ?? "");
  const name = input("", { required: true });
  const [value, base64] = [textarea(original.text), checkbox(original.binary)];
  /** The last version that the user has seen. */
  let seen = entry;
  const preview = h("div", { class: "stack" });
  const checkStored = entry && !original.binary && syntaxCheck(entry.Key, original.text);
  let timer = 0;

  const key = () => entry?.Key ?? folder + name.value;

  function write() {
    if (value.hidden) throw new Error("Show the value first.");
    if (!entry && !name.value) throw new Error("Enter a key.");
    if (!entry && fitsInURL(folder) && !fitsInURL(key())) {
      throw new Error("A key cannot start with /, or contain //, . or .. as a folder, or unprintable characters.");
    }
    const text = original.crlf ? value.value.replaceAll("\n", "\r\n") : value.value;
    if (base64.checked && !/^[A-Za-z0-9+/\s]*[=\s]*$/.test(text)) throw new Error("The value is not base64.");
    return put(
      key(),
      base64.checked ? fromBase64(text) : new TextEncoder().encode(text),
      seen?.Key === key() ? seen : undefined,
    );
  }

  /** What is wrong with the draft's syntax; empty for nothing. */
  async function warning() {
    const check = entry ? checkStored : syntaxCheck(key(), null);
    return check && !base64.checked ? check(value.value) : "";
  }

  async function showPreview() {
    const [draft, stored] = [value.value, seen?.Key === key() ? (seen.Value ?? "") : null];
    const before = stored && (base64.checked ? stored : editable(stored).text);
    const problem = draft === before ? "" : await warning();
    if (draft !== value.value) return;
    patch(
      preview,
      h("div", { class: "stack" }, problem && notice("warn", problem)),
      before !== null && before !== draft && diff(before, draft, "− stored now, + yours"),
    );
  }

  async function save() {
    if (await write().run()) {
      toast(`Saved ${key()}`);
      navigate(value.value ? keyAddress(key()) : addressOf(key()), { replace: true });
      return true;
    }
    seen = await readKey(key());
    await showPreview();
    return false;
  }

  async function submit() {
    const { command } = write();
    const problem = await warning();
    if (!problem) return (await save()) ? null : notSaved(Boolean(seen));
    return confirm(signal, "Save it anyway?", {
      detail: notice("warn", problem),
      command,
      action: "Save anyway",
      async submit() {
        if (!(await save())) throw new Error("Not saved: the key has changed. Close this to see the difference.");
      },
    });
  }

  const element = form({
    fields: [
      entry?.Session &&
        notice("warn", "A session holds the lock on this key. Saving changes its value under the holder."),
      !entry && field("Key", name, `${folder ? `Inside ${folder}. ` : ""}A slash starts a folder.`),
      numberedField("Value", value, { secret: hasPrivateKey(toText(fromBase64(entry?.Value ?? ""))) }),
      option("The value is base64, for binary data", base64),
      preview,
    ],
    action: "Save",
    command: () => write().command,
    submit,
    cancel: cancelTo(entry ? keyAddress(entry.Key) : addressOf(folder)),
  });
  element.addEventListener("input", () => {
    clearTimeout(timer);
    timer = setTimeout(() => signal.aborted || showPreview(), PAUSE);
  });
  return element;
}
