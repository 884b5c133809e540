// The syntax colours of a diff. A hunk can begin inside a string or a comment, which only the lines above it tell for sure.

import { revealed } from "../format";
import { colour, isColourable, type Piece } from "../text/colours";
import type { Line } from "./patch";

type Side = "before" | "after";

const isOn = (side: Side, { kind }: Line): boolean =>
  kind === "same" || kind === (side === "before" ? "removed" : "added");

/** Whether lines are left out above any of these. */
export function hasGaps(lines: Line[]): boolean {
  return lines.filter(({ before }) => before).some(({ before }, at) => before !== at + 1);
}

/** Guesses what was opened above a fragment, from a closing mark that comes before any opening one. */
function openerOf(text: string, language: string): string | undefined {
  if (language === "py") {
    const [, before = "", quotes, after = ""] = /^([^]*?)("""|''')(.*)/.exec(text) ?? [];
    const opens =
      !before.trim() || /[:=(,[]\s*[rbf]{0,2}$|\breturn [rbf]{0,2}$/.test(before) || /^\s*[^\s),.]/.test(after);
    return opens ? undefined : quotes;
  }
  return { "*/": "/*", "-->": "<!--" }[/\/\*|<!--|(?<!\S)(\*\/|-->)$/m.exec(text)?.[1] ?? ""];
}

function colourFragment(texts: string[], language: string): Piece[][] {
  const opener = openerOf(texts.join("\n"), language);
  return opener ? colour([opener, ...texts], language).slice(1) : colour(texts, language);
}

/** One side of the file from its first line on, or nothing if that is too much to colour. */
function colourFile(whole: Line[], side: Side, lastNeeded: number, language: string): Piece[][] {
  const texts = whole
    .filter((line) => line[side])
    .filter((line, at) => line[side] === at + 1)
    .map(({ text }) => revealed(text));
  // Some grammars know a string only if they see its end, so the rest is left out only where it has to be.
  const fitting = [texts, texts.slice(0, lastNeeded)].find(
    (texts) => texts.length > 0 && isColourable(texts, language),
  );
  return fitting ? colour(fitting, language) : [];
}

/** The pieces of each line. `whole` is the same diff with the unchanged lines too, where the page has that. */
export function syntaxOf(lines: Line[], language: string, whole: Line[] = []): Piece[][] {
  const texts = lines.map(({ text }) => revealed(text));
  const pieces = texts.map((text) => [{ text, style: "" }]);
  const hunks: number[][] = [[]];
  lines.forEach(({ kind }, at) => (kind === "hunk" ? hunks.push([]) : hunks.at(-1)!.push(at)));
  for (const side of ["before", "after"] as const) {
    const file = colourFile(whole, side, lines.findLast((line) => line[side])?.[side] ?? 0, language);
    for (const hunk of hunks) {
      const indexes = hunk.filter((at) => isOn(side, lines[at]!));
      const own = indexes.map((at) => texts[at]!);
      const first = lines[indexes[0] ?? 0]?.[side];
      let coloured = first ? file.slice(first - 1, first - 1 + own.length) : [];
      // Pieces bring their text, and a reviewer must never be shown another than the hunk's.
      if (own.some((text, row) => coloured[row]?.map((piece) => piece.text).join("") !== text))
        coloured = (first === 1 ? colour : colourFragment)(own, language);
      indexes.forEach((at, row) => (pieces[at] = coloured[row]!));
    }
  }
  return pieces;
}
