/** Reads the validity period of a certificate (RFC 5280, section 4.1). */

import { fromBase64 } from "./bytes.js";

const VERSION = 0xa0;
const UTC_TIME = 0x17;

/**
 * The DER values in `bytes`.
 * @param {Uint8Array} bytes
 */
function values(bytes) {
  const found = [];
  for (let at = 0; at < bytes.length;) {
    const [tag, first] = [bytes[at], bytes[at + 1]];
    const start = at + 2 + (first < 0x80 ? 0 : first - 0x80);
    const length = first < 0x80 ? first : bytes.subarray(at + 2, start).reduce((sum, byte) => sum * 256 + byte, 0);
    found.push({ tag, content: bytes.subarray(start, start + length) });
    at = start + length;
  }
  return found;
}

/**
 * The first and the last moment at which the first certificate in `pem` is valid.
 * @param {string} pem
 */
export function validity(pem) {
  const [certificate] = values(fromBase64(pem.split("-----")[2]));
  const fields = values(values(certificate.content)[0].content).filter((field) => field.tag !== VERSION);
  return values(fields[3].content).map(({ tag, content }) => {
    const text = new TextDecoder().decode(content);
    const century = tag === UTC_TIME ? (text < "50" ? "20" : "19") : "";
    return new Date((century + text).replace(/(....)(..)(..)(..)(..)(..)Z/, "$1-$2-$3T$4:$5:$6Z"));
  });
}
