/** Creates and edits a key, with check-and-set. */

import { conflict } from "../../components/conflict.js";
import { diff } from "../../components/diff.js";
import { numberedField } from "../../components/editor.js";
import {
  cancelTo,
  checkbox,
  field,
  form,
  input,
  option,
  separateAction,
  textarea,
  toast,
} from "../../components/form.js";
import { hasPrivateKey } from "../../components/secrets.js";
import { notice } from "../../components/states.js";
import { fromBase64, toBase64, toText } from "../../core/bytes.js";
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

/** @param {string} text */
function parseBase64(text) {
  try {
    return fromBase64(text);
  } catch (cause) {
    const rule = "It has groups of four letters, digits, + or /, and the last group may end in =.";
    throw new Error(`The value is not base64. ${rule}`, { cause });
  }
}

/** @param {KVEntry | undefined} entry */
const lockNotice = (entry) =>
  entry?.Session && notice("warn", "A session holds the lock on this key. Saving changes its value under the holder.");

/**
 * @param {AbortSignal} signal
 * @param {string} folder Where a new key goes.
 * @param {KVEntry} [entry] The key to edit.
 */
export function editor(signal, folder, entry) {
  const original = editable(entry?.Value ?? "");
  const name = input("", { required: true });
  const [value, base64] = [textarea(original.text), checkbox(original.binary)];
  /** The version that Save replaces. */
  let base = entry;
  /** The last version that was read. */
  let stored = entry;
  /** @type {Set<string>} The key and value of each write that failed, but may have been made. */
  const unconfirmed = new Set();
  /** @type {string | undefined} The draft that is to be saved in spite of its syntax. */
  let accepted;
  const [preview, comparison] = [h("div", { class: "stack" }), h("div", { class: "stack" })];
  const checkStored = entry && !original.binary && syntaxCheck(entry.Key, original.text);
  let timer = 0;

  const key = () => entry?.Key ?? folder + name.value;
  const draft = () => (original.crlf ? value.value.replaceAll("\n", "\r\n") : value.value);
  const bytes = () => (base64.checked ? parseBase64(draft()) : new TextEncoder().encode(draft()));

  /** @param {KVEntry | undefined} replaced */
  function write(replaced) {
    if (value.hidden) throw new Error("Show the value first.");
    if (!entry && !name.value) throw new Error("Enter a key.");
    if (!entry && fitsInURL(folder) && !fitsInURL(key())) {
      throw new Error("A key cannot start with /, or contain //, . or .. as a folder, or unprintable characters.");
    }
    return put(key(), bytes(), replaced?.Key === key() ? replaced : undefined);
  }

  /** What is wrong with the draft's syntax; empty for nothing. */
  async function warning() {
    const check = entry ? checkStored : syntaxCheck(key(), null);
    return check && !base64.checked ? check(value.value) : "";
  }

  /** The stored value in the form of the draft; null if there is none. */
  function storedText() {
    if (stored?.Key !== key()) return null;
    const encoded = stored.Value ?? "";
    return base64.checked ? encoded : (toText(fromBase64(encoded)) ?? encoded);
  }

  /**
   * @param {boolean} inConflict Whether a conflict is shown, which then has the diff.
   * @param {boolean} [warns] False if the form's outcome has the warning.
   */
  async function showPreview(inConflict, warns = true) {
    const [before, after] = [storedText(), draft()];
    const problem = warns && after !== before && (await warning());
    if (after !== draft()) return;
    const difference = before !== null && before !== after && diff(before, after, "− stored now, + yours");
    patch(preview, h("div", { class: "stack" }, problem && notice("warn", problem)), !inConflict && difference);
    patch(comparison, inConflict && difference, stored?.Session !== entry?.Session && lockNotice(stored));
  }

  /**
   * @param {KVEntry | undefined} replaced
   * @returns {Promise<Child>}
   */
  async function save(replaced) {
    const [target, encoded] = [key(), toBase64(bytes())];
    const isWritten = await write(replaced)
      .run()
      .catch((error) => {
        unconfirmed.add(`${encoded} ${target}`);
        throw error;
      });
    if (!isWritten) {
      const theirs = await readKey(target);
      stored = theirs;
      if (!theirs || (theirs.Value ?? "") !== encoded) return resolve(theirs);
    }
    toast(`Saved ${target}`);
    navigate(encoded ? keyAddress(target) : addressOf(target), { replace: true });
    return null;
  }

  /**
   * The conflict with `theirs`, unless that is an earlier draft whose response was lost.
   * @param {KVEntry | undefined} theirs
   */
  async function resolve(theirs) {
    if (theirs && unconfirmed.delete(`${theirs.Value ?? ""} ${theirs.Key}`)) {
      base = theirs;
      return save(base);
    }
    clearTimeout(timer);
    await showPreview(true);
    return conflict(storedText(), draft(), () => submit(theirs), comparison);
  }

  /**
   * @param {KVEntry | undefined} replaced
   * @returns {Promise<Child>}
   */
  async function submit(replaced) {
    write(replaced); // throws for a form that is not complete
    const text = value.value;
    const problem = text === accepted ? "" : await warning();
    if (!problem) return save(replaced);
    clearTimeout(timer);
    await showPreview(false, false);
    const saveAnyway = () => {
      accepted = text;
      return submit(replaced);
    };
    return [notice("bad", `Not saved. ${problem}`), separateAction("Save anyway", saveAnyway)];
  }

  const element = form({
    fields: [
      lockNotice(entry),
      !entry && field("Key", name, `${folder ? `Inside ${folder}. ` : ""}A slash starts a folder.`),
      numberedField("Value", value, { secret: hasPrivateKey(toText(fromBase64(entry?.Value ?? ""))) }),
      option("The value is base64, for binary data", base64),
      preview,
    ],
    action: "Save",
    command: () => write(base).command,
    submit: () => submit(base),
    cancel: cancelTo(entry ? keyAddress(entry.Key) : addressOf(folder)),
  });
  element.addEventListener("input", () => {
    clearTimeout(timer);
    timer = setTimeout(() => signal.aborted || showPreview(comparison.isConnected), PAUSE);
  });
  return element;
}
