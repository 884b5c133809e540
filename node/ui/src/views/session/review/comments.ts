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

export function rememberSent(session: string, comments: Comment[]): void {
  const isNew = (all: Comment[]) => comments.filter(({ id }) => !all.some((other) => other.id === id));
  sentCommentsOf(session).change((all) => [...all, ...isNew(all)].slice(-SENT_MAX));
}

export function update(comments: Comments, id: string, changes: Partial<Comment>): void {
  comments.change((all) => all.map((comment) => (comment.id === id ? { ...comment, ...changes } : comment)));
}

export const remove = (comments: Comments, id: string): void =>
  comments.change((all) => all.filter((comment) => comment.id !== id));

/** The index of the comment's last line. If that has moved, it is found only if no other line reads the same. */
export function placeOf({ path, lines }: Comment, file: File): number | undefined {
  if (path !== file.path) return undefined;
  const last = lines.at(-1)!;
  const side = last.kind === "removed" ? "before" : "after";
  const alike = file.lines.flatMap((line, at) =>
    line.text === last.text && line.kind !== "hunk" && (line.kind === "removed") === (side === "before") ? [at] : [],
  );
  return alike.find((at) => file.lines[at]![side] === last[side]) ?? (alike.length === 1 ? alike[0] : undefined);
}

/** A sent comment usually makes the agent change its line. It then stays at that line's number. */
export function placeOfSent(comment: Comment, file: File): number | undefined {
  const { after } = comment.lines.at(-1)!;
  const at = placeOf(comment, file) ?? (after ? file.lines.findIndex((line) => line.after === after) : -1);
  return at < 0 ? undefined : at;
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

export function messageOf(summary: string, comments: Comment[]): string {
  const paragraphs = inOrder(comments).map((comment) => {
    const quote = quoteOf(comment);
    // Longer than any run of backticks in the code.
    const fence = "`".repeat(Math.max(2, ...(quote.match(/`+/g) ?? []).map((run) => run.length)) + 1);
    const place = `${comment.path}, ${rangeOf(comment)}${comment.turn ? ` in the changes of turn ${comment.turn}` : ""}`;
    return `${place}:\n${fence}diff\n${quote}\n${fence}\n\n${comment.text.trim()}`;
  });
  const opening = comments.length > 0 ? "Please address these review comments on your changes." : "";
  return [opening, summary.trim(), ...paragraphs].filter(Boolean).join("\n\n");
}
