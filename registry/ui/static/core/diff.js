/** A line diff, by the longest common subsequence. */

/** Cells of the table. Above this, the differing middle is shown as removed and added. */
const MAX_CELLS = 4_000_000;

/** @typedef {{sign: " " | "-" | "+", text: string}} Line */

/**
 * @param {string | null} before Null has no line, unlike the empty text.
 * @param {string | null} after
 * @returns {Line[]}
 */
export function diffLines(before, after) {
  const [old, next] = [before?.split("\n") ?? [], after?.split("\n") ?? []];
  const shorter = Math.min(old.length, next.length);
  let head = 0;
  while (head < shorter && old[head] === next[head]) head++;
  let tail = 0;
  while (tail < shorter - head && old.at(-1 - tail) === next.at(-1 - tail)) tail++;
  return [
    ...marked(" ", old.slice(0, head)),
    ...middle(old.slice(head, old.length - tail), next.slice(head, next.length - tail)),
    ...marked(" ", old.slice(old.length - tail)),
  ];
}

/**
 * @param {Line["sign"]} sign
 * @param {string[]} lines
 */
function marked(sign, lines) {
  return lines.map((text) => ({ sign, text }));
}

/**
 * @param {string[]} old
 * @param {string[]} next
 */
function middle(old, next) {
  if (old.length * next.length > MAX_CELLS) return [...marked("-", old), ...marked("+", next)];
  const common = Array.from({ length: old.length + 1 }, () => new Uint16Array(next.length + 1));
  for (let i = old.length - 1; i >= 0; i--) {
    for (let j = next.length - 1; j >= 0; j--) {
      common[i][j] = old[i] === next[j] ? common[i + 1][j + 1] + 1 : Math.max(common[i + 1][j], common[i][j + 1]);
    }
  }
  /** @type {Line[]} */
  const lines = [];
  let [i, j] = [0, 0];
  while (i < old.length && j < next.length) {
    if (old[i] === next[j]) {
      lines.push({ sign: " ", text: old[i++] });
      j++;
    } else if (common[i + 1][j] >= common[i][j + 1]) lines.push({ sign: "-", text: old[i++] });
    else lines.push({ sign: "+", text: next[j++] });
  }
  return [...lines, ...marked("-", old.slice(i)), ...marked("+", next.slice(j))];
}
