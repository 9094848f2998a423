/** Creates and edits a key, with check-and-set. */

import { conflict } from "../../components/diff.js";
import { cancelTo, checkbox, field, form, input, option, textarea, toast } from "../../components/form.js";
import { notice } from "../../components/states.js";
import { fitsInURL } from "../../core/api.js";
import { fromBase64, toText } from "../../core/bytes.js";
import { navigate } from "../../core/location.js";
import { addressOf, isFolder, put, readKey } from "./store.js";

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
 * @param {string} folder Where a new key goes.
 * @param {KVEntry} [entry] The key to edit.
 */
export function editor(folder, entry) {
  const original = editable(entry?.Value ?? "");
  const name = input("", { required: true });
  const [value, base64] = [textarea(original.text), checkbox(original.binary)];
  /** The last version that the user has seen. */
  let seen = entry;

  const key = () => entry?.Key ?? folder + name.value;

  function write() {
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

  async function submit() {
    if (await write().run()) {
      toast(`Saved ${key()}`);
      return navigate(addressOf(key()), { replace: true });
    }
    seen = await readKey(key());
    const theirs = seen ? (seen.Value ?? "") : null;
    return conflict(theirs && (base64.checked ? theirs : editable(theirs).text), value.value);
  }

  return form({
    fields: [
      entry?.Session &&
        notice("warn", "A session holds the lock on this key. Saving changes its value under the holder."),
      !entry && field("Key", name, `${folder ? `Inside ${folder}. ` : ""}A slash starts a folder.`),
      field("Value", value),
      option("The value is base64, for binary data", base64),
    ],
    action: "Save",
    command: () => write().command,
    submit,
    cancel: cancelTo(addressOf(entry && !isFolder(entry.Key) ? entry.Key : folder)),
  });
}
