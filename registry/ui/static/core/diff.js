/** Diffs of lines and within a line, by the longest common subsequence. */

/** Cells of the table. Above this, the differing middle is shown as removed and added. */
const MAX_LINE_CELLS = 4_000_000;
const MAX_WORD_CELLS = 2500;

const WORD = /[\p{L}\p{M}\p{N}]+|./gsu;

/** @typedef {{sign: " " | "-" | "+", text: string}} Part A line, or a part of one. */

/**
 * @param {string | null} before Null has no line, unlike the empty text.
 * @param {string | null} after
 * @returns {Part[]}
 */
export function diffLines(before, after) {
  const [old, next] = [before?.split("\n") ?? [], after?.split("\n") ?? []];
  const [head, tail] = commonEnds(old, next);
  return [
    ...marked(" ", old.slice(0, head)),
    ...middle(old.slice(head, old.length - tail), next.slice(head, next.length - tail), MAX_LINE_CELLS),
    ...marked(" ", old.slice(old.length - tail)),
  ];
}

/**
 * The parts of a changed line. Those without `+` make up `old`, and those without `-` make up `next`.
 * @param {string} old
 * @param {string} next
 * @returns {Part[]}
 */
export function diffWords(old, next) {
  let [head, tail] = commonEnds(old, next);
  if (/[\ud800-\udbff]/.test(old.charAt(head - 1))) head--; // half of a character
  if (/[\udc00-\udfff]/.test(old.charAt(old.length - tail))) tail--;
  const [removed, added] = [old, next].map((text) => text.slice(head, text.length - tail));
  const isLong = Math.max(removed.length, added.length) > MAX_WORD_CELLS;
  const [oldWords, nextWords] = [removed, added].map((text) => (isLong ? [text] : (text.match(WORD) ?? [])));
  return joined([
    { sign: " ", text: old.slice(0, head) },
    ...middle(oldWords, nextWords, MAX_WORD_CELLS),
    { sign: " ", text: old.slice(old.length - tail) },
  ]);
}

/**
 * `parts` without empty ones, and with one for each run of the same sign.
 * @param {Part[]} parts
 */
function joined(parts) {
  /** @type {Part[]} */
  const runs = [];
  for (const { sign, text } of parts) {
    const last = runs.at(-1);
    if (last?.sign === sign) last.text += text;
    else if (text) runs.push({ sign, text });
  }
  return runs;
}

/**
 * How many items two sequences share at their start, and how many others at their end.
 * @param {string | string[]} old
 * @param {string | string[]} next
 */
function commonEnds(old, next) {
  const shorter = Math.min(old.length, next.length);
  let head = 0;
  while (head < shorter && old[head] === next[head]) head++;
  let tail = 0;
  while (tail < shorter - head && old.at(-1 - tail) === next.at(-1 - tail)) tail++;
  return [head, tail];
}

/**
 * @param {Part["sign"]} sign
 * @param {string[]} texts
 */
function marked(sign, texts) {
  return texts.map((text) => ({ sign, text }));
}

/**
 * @param {string[]} old
 * @param {string[]} next
 * @param {number} maxCells
 */
function middle(old, next, maxCells) {
  if (old.length * next.length > maxCells) return [...marked("-", old), ...marked("+", next)];
  const common = Array.from({ length: old.length + 1 }, () => new Uint16Array(next.length + 1));
  for (let i = old.length - 1; i >= 0; i--) {
    for (let j = next.length - 1; j >= 0; j--) {
      common[i][j] = old[i] === next[j] ? common[i + 1][j + 1] + 1 : Math.max(common[i + 1][j], common[i][j + 1]);
    }
  }
  /** @type {Part[]} */
  const parts = [];
  let [i, j] = [0, 0];
  while (i < old.length && j < next.length) {
    if (old[i] === next[j]) {
      parts.push({ sign: " ", text: old[i++] });
      j++;
    } else if (common[i + 1][j] >= common[i][j + 1]) parts.push({ sign: "-", text: old[i++] });
    else parts.push({ sign: "+", text: next[j++] });
  }
  return [...parts, ...marked("-", old.slice(i)), ...marked("+", next.slice(j))];
}
