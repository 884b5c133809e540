// How the lines of a diff are drawn: which stand side by side, their syntax colours, and the words that differ.

import { diffWordsWithSpace } from "diff";
import { revealed } from "../format";
import type { Piece } from "../text/colours";
import type { Line } from "./patch";
import { syntaxOf } from "./syntax";

/** Lines that have less than this in common are different lines, and marks in them would only be noise. */
const COMMON_MIN = 0.4;
const COMPARED_MAX = 500;
/** Pairs of lines in one block of changes. */
const SEARCHED_MAX = 400;

/** Indexes of lines. A line that is on both sides has the same index twice. */
export type Pair = [before: number | undefined, after: number | undefined];

/** How much of the shorter text is at the beginning or the end of both. */
function likeness(one: string, other: string): number {
  const length = Math.min(one.length, other.length);
  let [head, tail] = [0, 0];
  while (head < length && one[head] === other[head]) head++;
  while (head + tail < length && one.at(-1 - tail) === other.at(-1 - tail)) tail++;
  return length < 8 ? 0 : (head + tail) / length;
}

/** A removed line stands beside the added line that is most like it. The others are paired in their order. */
function pairChanged(lines: Line[], removed: number[], added: number[]): Pair[] {
  let best = { likeness: 0.6, before: -1, after: -1 };
  if (removed.length !== added.length && removed.length * added.length <= SEARCHED_MAX) {
    removed.forEach((one, before) =>
      added.forEach((other, after) => {
        const found = likeness(lines[one]!.text.trim(), lines[other]!.text.trim());
        if (found > best.likeness) best = { likeness: found, before, after };
      }),
    );
  }
  const { before, after } = best;
  if (before < 0)
    return Array.from({ length: Math.max(removed.length, added.length) }, (_, at) => [removed[at], added[at]]);
  return [
    ...pairChanged(lines, removed.slice(0, before), added.slice(0, after)),
    [removed[before], added[after]],
    ...pairChanged(lines, removed.slice(before + 1), added.slice(after + 1)),
  ];
}

export function pairs(lines: Line[]): Pair[] {
  const blocks: Pair[][] = [];
  const changed = { removed: [] as number[], added: [] as number[] };
  const flush = () => blocks.push(pairChanged(lines, changed.removed.splice(0), changed.added.splice(0)));
  lines.forEach(({ kind }, at) => {
    if (kind === "added" || kind === "removed") return void changed[kind].push(at);
    flush();
    blocks.push([[at, at]]);
  });
  flush();
  return blocks.flat();
}

/** Adds the class `changed` to the characters in `ranges`, which are in order. */
function marked(pieces: Piece[], ranges: [number, number][]): Piece[] {
  let start = 0;
  return pieces.flatMap(({ text, style }) => {
    const [from, to] = [start, (start += text.length)];
    const cuts = [from, ...ranges.flat().filter((at) => at > from && at < to), to];
    return cuts.slice(1).map((end, at) => ({
      text: text.slice(cuts[at]! - from, end - from),
      style: ranges.some(([first, last]) => first < end && end <= last) ? `${style} changed` : style,
    }));
  });
}

function differences(before: string, after: string): [number, number][][] | undefined {
  if (before.length + after.length > 2 * COMPARED_MAX) return undefined;
  const ranges: [number, number][][] = [[], []];
  const ends = [0, 0];
  let common = 0;
  for (const { added, removed, value } of diffWordsWithSpace(before, after, { maxEditLength: 40 }) ?? []) {
    for (const side of added ? [1] : removed ? [0] : [0, 1]) {
      const [from, to] = [ends[side]!, (ends[side]! += value.length)];
      const last = ranges[side]!.at(-1);
      // A single space between two changed words belongs to the change.
      if ((added || removed) && last && from - last[1] <= 1 && !(side ? after : before).slice(last[1], from).trim())
        last[1] = to;
      else if (added || removed) ranges[side]!.push([from, to]);
    }
    if (!added && !removed) common += value.trim().length;
  }
  return common > 0 && common >= COMMON_MIN * Math.min(before.trim().length, after.trim().length) ? ranges : undefined;
}

/** The pieces of each line, with syntax colours and with marks on the words that differ. */
export function piecesOf(lines: Line[], language: string, whole?: Line[]): Piece[][] {
  const texts = lines.map(({ text }) => revealed(text));
  const pieces = syntaxOf(lines, language, whole);
  for (const [before, after] of pairs(lines)) {
    if (before === undefined || after === undefined || before === after) continue;
    differences(texts[before]!, texts[after]!)?.forEach((ranges, side) => {
      const at = side ? after : before;
      pieces[at] = marked(pieces[at]!, ranges);
    });
  }
  return pieces;
}
