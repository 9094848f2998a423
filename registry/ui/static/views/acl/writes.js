/** Writes of tokens, policies and roles: the editor's form, the dry run, and the report of the result. */

import { conflict } from "../../components/conflict.js";
import { cancelTo, form, toast } from "../../components/form.js";
import { linkButton } from "../../components/page.js";
import { confirmReviewed, guarded } from "../../components/remarks.js";
import { state } from "../../components/states.js";
import { APIError, mayAccess, read, request } from "../../core/api.js";
import { navigate, to } from "../../core/location.js";
import { curl, lictor } from "../../core/shell.js";

/**
 * @typedef {object} Page
 * @property {AbortSignal} signal
 * @property {(outcome: Child) => void} end Shows `outcome` in place of the page's content and actions.
 */

/**
 * The remarks on a write. If the token is denied the dry run, the write reports what it lacks.
 * @param {{Kind: string, ID?: string, Delete?: boolean, Body?: object}} write
 * @returns {Promise<Remark[]>}
 */
async function remarksOn(write) {
  try {
    return (await request("POST", "lictor/acl/dry-run", { body: { Writes: [write] } })).Remarks;
  } catch (error) {
    if (error instanceof APIError && error.isDenial) return [];
    throw error;
  }
}

/**
 * Report a finished write and go to `address`, unless the write took the permission to read that page.
 * @param {Page} page
 * @param {string} result
 * @param {string} address
 */
async function report({ signal, end }, result, address) {
  toast(result);
  const mayRead = await mayAccess("read", "acl", "", signal).catch(() => true); // the next page reports the error
  if (signal.aborted) return;
  if (mayRead) return navigate(address, { replace: true });
  const login = linkButton("Use another token", to(["login"], { next: address }), "small");
  end(state(result, "Your token can no longer read tokens, policies or roles.", login));
}

/**
 * @template T
 * @param {Source<T>} source
 * @returns {Promise<T | null>}
 */
async function readIfStored(source) {
  try {
    return await read(source);
  } catch (error) {
    if (!(error instanceof APIError) || error.isTokenMissing) throw error;
    if (error.status === 404 || error.code === "acl-not-found") return null;
    throw error;
  }
}

/** `crypto.randomUUID` is missing over plain HTTP. */
function randomID() {
  const digits = [...crypto.getRandomValues(new Uint8Array(16))].map((byte) => byte.toString(16).padStart(2, "0"));
  return digits.join("").replace(/(.{8})(.{4}).(.{3}).(.{3})/, "$1-$2-4$3-8$4-");
}

/**
 * The fields of an editor as text for a diff. The order of a list means nothing.
 * @param {object} body
 * @param {string[]} names
 */
function asText(body, names) {
  const line = (/** @type {string} */ name) => {
    const value = Reflect.get(body, name);
    if (!Array.isArray(value)) return `${name}: ${value}`;
    return `${name}: ${value
      .map((each) => each.Name ?? JSON.stringify(each))
      .toSorted()
      .join(", ")}`;
  };
  return names.map(line).join("\n");
}

/**
 * The form that edits `record`, or creates one.
 * @template {ACLRecord} T
 * @param {Page} page
 * @param {import("./record.js").Kind<T>} kind
 * @param {T} [record]
 */
export async function editor(page, { noun, plural, source, edit }, record) {
  const { fields, body, flags } = await edit(record);
  /** @type {(stored?: ACLRecord | null) => string | undefined} */
  const idOf = (stored) => stored?.AccessorID ?? stored?.ID;
  const id = idOf(record);
  /** Chosen here, so that a token is found again if the response to its creation is lost. */
  const newAccessor = noun === "token" ? randomID() : undefined;
  /** @type {Source<T | null> | undefined} Where a save without a response may have created the record. */
  let perhapsCreated;

  /** @param {T | null} [base] The version to replace. */
  const pathOf = (base) => (base ? `acl/${noun}/${idOf(base)}` : `acl/${noun}`);
  /** @param {T | null} [base] */
  const whole = (base) => ({
    ...(base ?? record),
    ...body(),
    ...(!base && { ID: undefined, AccessorID: newAccessor }),
    SecretID: undefined,
    Hash: undefined,
  });
  /** @param {T} saved */
  const reportSaved = (saved) => report(page, `Saved the ${noun}`, to(["acls", plural, idOf(saved) ?? ""]));

  /**
   * Call `proceed` if `base` is what is stored. The ACL API has no check-and-set, so this misses only a
   * write in the next milliseconds.
   * @param {T | null | undefined} base
   * @param {() => Promise<Child | void>} proceed
   * @returns {Promise<Child | void>}
   */
  async function ifUnchanged(base, proceed) {
    const place = perhapsCreated ?? (id ? source(id) : undefined);
    const stored = place ? await readIfStored(place) : null;
    if (stored?.ModifyIndex === base?.ModifyIndex) return proceed();
    if (!stored) return conflict(null, "", () => save(null));
    const theirs = (await edit(stored)).body();
    const names = Object.keys(theirs).filter((name) => Reflect.get(theirs, name) !== undefined);
    if (asText(theirs, names) === asText(body(), names)) return reportSaved(stored);
    return conflict(asText(theirs, names), asText(body(), names), () => save(stored));
  }

  /** @param {T | null} [base] */
  async function write(base) {
    let saved;
    try {
      saved = await request("PUT", pathOf(base), { body: whole(base) });
    } catch (error) {
      if (!base && error instanceof APIError && error.isUncertain) {
        perhapsCreated = source(newAccessor ?? `name/${Reflect.get(body(), "Name")}`);
      }
      throw error;
    }
    return reportSaved(saved);
  }

  /** @param {T | null} [base] */
  function command(base) {
    const verb = base ? "update" : "create";
    const hasFlags = base ? !("TemplatedPolicies" in base) : !record;
    return hasFlags
      ? lictor(`acl ${noun} ${verb}`, { id: idOf(base), ...flags() })
      : curl("PUT", pathOf(base), whole(base));
  }

  /** @param {T | null} [base] */
  function save(base) {
    return ifUnchanged(base, async () =>
      guarded(page.signal, await remarksOn({ Kind: noun, ID: idOf(base), Body: whole(base) }), {
        title: `Save this ${noun}?`,
        action: "Save",
        command: command(base),
        submit: () => ifUnchanged(base, () => write(base)),
      }),
    );
  }

  const cancel = cancelTo(to(["acls", plural, ...(id ? [id] : [])]));
  return form({ fields, action: "Save", command: () => command(record), submit: () => save(record), cancel });
}

/**
 * Ask before a deletion, or show why it cannot be made.
 * @param {Page} page
 * @param {{noun: string, plural: string, consequence: string}} kind
 * @param {string} id
 */
export async function askToDelete(page, { noun, plural, consequence }, id) {
  /** @type {Remark[]} */
  const remarks = await remarksOn({ Kind: noun, ID: id, Delete: true }).catch((error) => [
    { Level: "warning", Text: `the deletion could not be checked in advance: ${error.message}`, Item: "" },
  ]);
  confirmReviewed(page.signal, remarks, {
    title: `Delete this ${noun}?`,
    detail: consequence,
    command: lictor(`acl ${noun} delete`, { id }),
    action: "Delete",
    danger: true,
    async submit() {
      await request("DELETE", `acl/${noun}/${id}`);
      await report(page, `Deleted the ${noun}`, to(["acls", plural]));
    },
  });
}
