// Compares two texts line by line.

import { h } from "./dom.js";

/** Number of pairs of lines up to which the shortest difference is computed. */
const PAIRS_MAX = 4_000_000;
/** Number of equal lines shown around a difference. */
const CONTEXT = 3;

/** Returns `[sign, line]` for each line: " ", "-" or "+". */
export function diff(before, after) {
  const a = before.split("\n");
  const b = after.split("\n");
  let start = 0;
  while (start < a.length && start < b.length && a[start] === b[start]) start += 1;
  let end = 0;
  while (end < a.length - start && end < b.length - start && a.at(-1 - end) === b.at(-1 - end)) end += 1;
  const left = a.slice(start, a.length - end);
  const right = b.slice(start, b.length - end);
  const changed = left.length * right.length > PAIRS_MAX
    ? [...left.map((line) => ["-", line]), ...right.map((line) => ["+", line])]
    : shortest(left, right);
  const same = (lines) => lines.map((line) => [" ", line]);
  return [...same(a.slice(0, start)), ...changed, ...same(a.slice(a.length - end))];
}

/** Computes the longest common subsequence. */
function shortest(a, b) {
  const width = b.length + 1;
  const common = new Uint32Array((a.length + 1) * width);
  for (let i = a.length - 1; i >= 0; i -= 1) {
    for (let j = b.length - 1; j >= 0; j -= 1) {
      common[i * width + j] = a[i] === b[j]
        ? common[(i + 1) * width + j + 1] + 1
        : Math.max(common[(i + 1) * width + j], common[i * width + j + 1]);
    }
  }
  const lines = [];
  let [i, j] = [0, 0];
  while (i < a.length || j < b.length) {
    if (i < a.length && j < b.length && a[i] === b[j]) {
      lines.push([" ", a[i]]);
      i += 1;
      j += 1;
    } else if (j >= b.length || (i < a.length && common[(i + 1) * width + j] >= common[i * width + j + 1])) {
      lines.push(["-", a[i]]);
      i += 1;
    } else {
      lines.push(["+", b[j]]);
      j += 1;
    }
  }
  return lines;
}

/** Shows the difference with a few equal lines around each change. */
export function view(before, after) {
  const lines = diff(before, after);
  const near = (at) => lines.slice(Math.max(0, at - CONTEXT), at + CONTEXT + 1).some(([sign]) => sign !== " ");
  const rows = [];
  let hidden = 0;
  lines.forEach(([sign, line], at) => {
    if (!near(at)) {
      hidden += 1;
      return;
    }
    if (hidden > 0) rows.push(h("span", { class: "quiet" }, `  … ${hidden} equal\n`));
    hidden = 0;
    const tag = { "-": "del", "+": "ins", " ": "span" }[sign];
    // Adjacent lines share an element, so that a large difference does not make the page slow.
    if (sign !== " " && rows.at(-1)?.localName === tag) rows.at(-1).append(`${sign} ${line}\n`);
    else rows.push(h(tag, {}, `${sign} ${line}\n`));
  });
  if (hidden > 0) rows.push(h("span", { class: "quiet" }, `  … ${hidden} equal\n`));
  return h("pre", { class: "diff", tabindex: 0 }, rows);
}
