// Compares two texts line by line.

/** The largest table that a comparison fills. Beyond it, all lines from the first change to the last are replaced. */
const MAX_TABLE_CELLS = 4_000_000;

/** Returns all lines of two arrays as `[sign, line]`. The sign is "-" if removed, "+" if added, and otherwise " ". */
export function diffLines(before, after) {
  const shorter = Math.min(before.length, after.length);
  let [start, end] = [0, 0];
  while (start < shorter && before[start] === after[start]) start++;
  while (start + end < shorter && before.at(-1 - end) === after.at(-1 - end)) end++;
  const middle = (lines) => lines.slice(start, lines.length - end);
  return [
    ...withSign(' ', before.slice(0, start)),
    ...align(middle(before), middle(after)),
    ...withSign(' ', before.slice(before.length - end)),
  ];
}

const withSign = (sign, lines) => lines.map((line) => [sign, line]);

/** Keeps the longest common subsequence of the lines. */
function align(before, after) {
  if (before.length * after.length > MAX_TABLE_CELLS) return [...withSign('-', before), ...withSign('+', after)];
  // `common[i * width + j]` is the length of that subsequence for the lines from `before[i]` and from `after[j]`.
  const width = after.length + 1;
  const common = new Uint16Array((before.length + 1) * width);
  for (let i = before.length - 1; i >= 0; i--) {
    for (let j = after.length - 1; j >= 0; j--) {
      const at = i * width + j;
      common[at] = before[i] === after[j] ? common[at + width + 1] + 1 : Math.max(common[at + width], common[at + 1]);
    }
  }
  const lines = [];
  let [i, j] = [0, 0];
  while (i < before.length && j < after.length) {
    if (before[i] === after[j]) {
      lines.push([' ', before[i++]]);
      j++;
    } else if (common[(i + 1) * width + j] >= common[i * width + j + 1]) {
      lines.push(['-', before[i++]]);
    } else {
      lines.push(['+', after[j++]]);
    }
  }
  return [...lines, ...withSign('-', before.slice(i)), ...withSign('+', after.slice(j))];
}
