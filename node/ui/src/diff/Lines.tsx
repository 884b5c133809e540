// The lines of one file's diff, unified or side by side.

import { Fragment, type ComponentChildren } from "preact";
import { useMemo } from "preact/hooks";
import type { UntestedLines } from "../api/types";
import { number } from "../format";
import { Pieces } from "../text/Code";
import { hasColours, languageOf } from "../text/colours";
import type { Line } from "./patch";
import { pairs, piecesOf } from "./pieces";

const SIGNS = { added: "+", removed: "−", same: " ", hunk: "" };

/** Makes the numbers of the lines buttons. Lines are named by their indexes. */
export interface Commenting {
  begin(at: number, extend: boolean): void;
  selected: Set<number>;
  below: Map<number, ComponentChildren>;
}

interface Props {
  path: string;
  lines: Line[];
  /** The same diff with all unchanged lines, for the colours. */
  whole?: Line[];
  split?: boolean;
  commenting?: Commenting;
  /** The ranges of new lines that the coverage reports show no run of. */
  untested?: UntestedLines[];
}

export function Sums({ added, removed }: { added: number; removed: number }) {
  return (
    <span class="sums">
      <ins>+{number(added)}</ins> <del>−{number(removed)}</del>
    </span>
  );
}

/** Tab stops once in a file, and the arrow keys go from line to line. */
function step(event: KeyboardEvent): void {
  const by = { ArrowDown: 1, ArrowUp: -1 }[event.key];
  if (!by || !(event.target as HTMLElement).matches(".gutter")) return;
  const all = [...(event.currentTarget as HTMLElement).querySelectorAll<HTMLElement>("button.gutter")];
  all[all.indexOf(event.target as HTMLElement) + by]?.focus();
  event.preventDefault();
}

/** A selection stays on the side on which it began. */
function chooseSide({ target, currentTarget }: PointerEvent): void {
  const half = (target as HTMLElement).closest(".halves > *");
  (currentTarget as HTMLElement).dataset.side = half ? (half.previousSibling ? "after" : "before") : "";
}

export function Lines({ path, lines, whole, split, commenting, untested }: Props) {
  const ready = hasColours();
  const pieces = useMemo(() => piecesOf(lines, languageOf(path), whole), [lines, whole, path, ready]);
  return useMemo(() => {
    const first = lines.findIndex(({ kind }) => kind !== "hunk");
    const isNumbered = lines.some(({ before, after }) => before ?? after);
    const row = (at: number | undefined, side?: "before" | "after") => {
      if (at === undefined) return <div class="absent" />;
      const line = lines[at]!;
      if (line.kind === "hunk") return <div class="hunk">{pieces[at]![0]!.text}</div>;
      // CSS draws them, so that they are neither found nor copied with the code.
      const numbers = side ? (
        <span data-number={line[side]} />
      ) : (
        <>
          <span class="wide-only" data-number={line.before} />
          <span data-number={line.after} data-before={line.before} />
        </>
      );
      const isUntested =
        line.kind === "added" && untested?.some(({ first, last }) => first <= line.after! && line.after! <= last);
      return (
        <div class={`${line.kind} ${commenting?.selected.has(at) ? "selected" : ""} ${isUntested ? "untested" : ""}`}>
          {commenting ? (
            <button
              class="gutter"
              tabIndex={at === first ? 0 : -1}
              aria-label={`Comment on ${line.after ? `line ${line.after}` : `removed line ${line.before}`}`}
              onClick={(event) => commenting.begin(at, event.shiftKey)}
            >
              {numbers}
            </button>
          ) : (
            isNumbered && (
              <span class="gutter" aria-hidden="true">
                {numbers}
              </span>
            )
          )}
          <span class="sign">{SIGNS[line.kind]}</span>
          <code>
            <Pieces pieces={pieces[at]!} />
          </code>
          {isUntested && <span class="not-covered" role="img" aria-label="not covered" />}
        </div>
      );
    };
    const below = (at?: number) => at !== undefined && commenting?.below.get(at);
    return (
      <div class="diff" onKeyDown={step} onPointerDown={chooseSide}>
        {split
          ? pairs(lines).map(([before, after]) => (
              <Fragment key={before ?? after}>
                {lines[before ?? after!]!.kind === "hunk" ? (
                  row(before)
                ) : (
                  <div class="halves">
                    {row(before, "before")}
                    {row(after, "after")}
                  </div>
                )}
                {before !== after && below(before)}
                {below(after)}
              </Fragment>
            ))
          : lines.map((_, at) => (
              <Fragment key={at}>
                {row(at)}
                {below(at)}
              </Fragment>
            ))}
      </div>
    );
  }, [pieces, split, commenting, JSON.stringify(untested)]);
}
