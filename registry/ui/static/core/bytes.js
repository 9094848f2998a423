/** Conversions between bytes, base64 and text. */

/** @param {string} base64 */
export function fromBase64(base64) {
  try {
    return Uint8Array.from(atob(base64), (character) => character.charCodeAt(0));
  } catch (cause) {
    throw new Error("The value is not base64.", { cause });
  }
}

/** @param {Uint8Array} bytes */
export const toBase64 = (bytes) => btoa(Array.from(bytes, (byte) => String.fromCharCode(byte)).join(""));

/**
 * `bytes` as text; null if they are not UTF-8, or contain a NUL.
 * @param {Uint8Array} bytes
 */
export function toText(bytes) {
  if (bytes.includes(0)) return null;
  try {
    return new TextDecoder("utf-8", { fatal: true, ignoreBOM: true }).decode(bytes);
  } catch {
    return null;
  }
}
