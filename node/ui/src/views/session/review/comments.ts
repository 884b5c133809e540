// Comments on lines: where they are kept, where they belong in a diff, and the message that they make.

import type { File, Line } from "../../../diff/patch";
import { kept, type Kept } from "../../../state/kept";

export interface Comment {
  id: string;
  path: string;
  /** Whose changes were shown; 0 for all turns. */
  turn: number;
  /** The lines that it is about, as they were then. */
  lines: Line[];
  /** The texts of the lines above and below those. */
  around?: (string | null)[];
  /** Once it is sent: the last turn that its review has covered. */
  reviewed?: number;
  text: string;
  isOpen: boolean;
}

export type Comments = Kept<Comment[]>;

/** Of a longer range, the message quotes the beginning and the end. */
const QUOTED_MAX = 20;
const QUOTED_LINE_MAX = 300;
const SIGNS = { added: "+", removed: "-", same: " ", hunk: "" };

export const commentsOf = (session: string): Comments => kept<Comment[]>(`comments/${session}`, []);

const SENT_MAX = 200;

export const sentCommentsOf = (session: string): Comments => kept<Comment[]>(`sent/${session}`, []);

/** The last turn that this person's newest review has covered. */
export const reviewedTurnOf = (session: string): Kept<number | null> =>
  kept<number | null>(`reviewed/${session}`, null);

export function rememberSent(session: string, written: Comment[], reviewed: number): void {
  reviewedTurnOf(session).change(() => reviewed);
  const comments = written.map((comment) => ({ ...comment, reviewed }));
  const isNew = (all: Comment[]) => comments.filter(({ id }) => !all.some((other) => other.id === id));
  sentCommentsOf(session).change((all) => [...all, ...isNew(all)].slice(-SENT_MAX));
}

export function update(comments: Comments, id: string, changes: Partial<Comment>): void {
  comments.change((all) => all.map((comment) => (comment.id === id ? { ...comment, ...changes } : comment)));
}

export const remove = (comments: Comments, id: string): void =>
  comments.change((all) => all.filter((comment) => comment.id !== id));

/** A shorter line, such as a brace, says too little to be recognised by itself. */
const TELLING_LENGTH_MIN = 8;

const sideOf = ({ kind }: Line) => (kind === "removed" ? "before" : "after");

/** The texts above `first` and below `last`, on the side of the diff that `last` is on. */
export function neighbours({ lines }: File, first: number, last: number): (string | null)[] {
  const side = sideOf(lines[last]!);
  const next = (from: number, by: number) => {
    let at = from + by;
    while (lines[at] && lines[at]!.kind !== "hunk" && lines[at]![side] === undefined) at += by;
    return lines[at] && lines[at]!.kind !== "hunk" ? lines[at]!.text : null;
  };
  return [next(first, -1), next(last, 1)];
}

/** The index of the comment's last line. Another line that reads the same is never taken for it. */
export function placeOf({ path, lines, around }: Comment, file: File): number | undefined {
  if (path !== file.path) return undefined;
  const last = lines.at(-1)!;
  const side = sideOf(last);
  const alike = file.lines.flatMap((line, at) =>
    line.text === last.text && line.kind !== "hunk" && sideOf(line) === side ? [at] : [],
  );
  const likeness = (at: number) =>
    neighbours(file, Math.max(0, at - lines.length + 1), at).filter((text, end) => text === around?.[end]).length;
  const unmoved = alike.find((at) => file.lines[at]![side] === last[side]);
  if (unmoved !== undefined && (!around || likeness(unmoved) === 2)) return unmoved;
  const fitting = alike.filter((at) => likeness(at) === 2);
  if (fitting.length === 1) return fitting[0];
  if (unmoved !== undefined && likeness(unmoved) > 0) return unmoved;
  return alike.length === 1 && last.text.trim().length >= TELLING_LENGTH_MIN ? alike[0] : undefined;
}

export interface SentPlace {
  /** Absent if its line is not in the diff. */
  at?: number;
  isOutdated: boolean;
}

/** The diff since a comment's own review has the commented file as its old side, so there its place is exact. */
export function placeOfSent(comment: Comment, file: File, sinceTurn?: number): SentPlace {
  const { after, text } = comment.lines.at(-1)!;
  if (sinceTurn !== undefined && sinceTurn === comment.reviewed && !comment.turn) {
    const numbers = new Set(comment.lines.map((line) => line.after));
    const isOutdated = file.lines.some(({ kind, before }) => kind === "removed" && numbers.has(before));
    let at = after === undefined ? -1 : file.lines.findIndex((line) => line.before === after);
    if (at < 0) return { isOutdated };
    if (file.lines[at]!.text === text) {
      // Below what has replaced it.
      if (file.lines[at]!.kind === "removed")
        while (["removed", "added"].includes(file.lines[at + 1]?.kind ?? "")) at++;
      return { at, isOutdated };
    }
  }
  const at = placeOf(comment, file);
  return { at, isOutdated: at === undefined };
}

/** Such as "lines 3 to 5". */
export function rangeOf({ lines }: Comment): string {
  const present = lines.flatMap(({ after }) => after ?? []);
  const numbers = present.length > 0 ? present : lines.flatMap(({ before }) => before ?? []);
  const range = numbers.length > 1 ? `lines ${numbers[0]} to ${numbers.at(-1)}` : `line ${numbers[0]}`;
  return present.length > 0 ? range : `removed ${range}`;
}

export function quoteOf({ lines }: Comment): string {
  const all = lines.map(
    ({ kind, text }) => SIGNS[kind] + (text.length > QUOTED_LINE_MAX ? `${text.slice(0, QUOTED_LINE_MAX)}…` : text),
  );
  if (all.length > QUOTED_MAX + 1)
    all.splice(QUOTED_MAX / 2, all.length - QUOTED_MAX, `… ${all.length - QUOTED_MAX} lines …`);
  return all.join("\n");
}

export function inOrder(comments: Comment[]): Comment[] {
  const line = ({ lines: [first] }: Comment) => first!.after ?? first!.before!;
  return comments.toSorted((a, b) => a.path.localeCompare(b.path) || line(a) - line(b));
}

/** The cluster reads the reviewed turn from its first line: see session/adapter/src/review.rs. */
export function messageOf(summary: string, comments: Comment[], reviewed: number): string {
  const paragraphs = inOrder(comments).map((comment) => {
    const quote = quoteOf(comment);
    // Longer than any run of backticks in the code.
    const fence = "`".repeat(Math.max(2, ...(quote.match(/`+/g) ?? []).map((run) => run.length)) + 1);
    const place = `${comment.path}, ${rangeOf(comment)}${comment.turn ? ` in the changes of turn ${comment.turn}` : ""}`;
    return `${place}:\n${fence}diff\n${quote}\n${fence}\n\n${comment.text.trim()}`;
  });
  if (!summary.trim() && comments.length === 0) return "";
  const opening = `Please address this review of your changes up to turn ${reviewed}.`;
  return [opening, summary.trim(), ...paragraphs].filter(Boolean).join("\n\n");
}
