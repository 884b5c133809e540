import type { ComponentChildren } from "preact";
import { useEffect, useMemo, useState } from "preact/hooks";
import { uuid, type Failure } from "../../../api/http";
import type { UntestedLines } from "../../../api/types";
import { Lines, Sums, type Commenting } from "../../../diff/Lines";
import type { File, Line } from "../../../diff/patch";
import { count, fileName } from "../../../format";
import { Icon } from "../../../parts/Icon";
import { Problem } from "../../../parts/small";
import { CommentBox, newest, SentComment } from "./CommentBox";
import { neighbours, placeOf, placeOfSent, update, type Comment, type Comments } from "./comments";
import type { Range } from "./files";
import { ImageDiff, isImage } from "./ImageDiff";
import { useWhole } from "./whole";

/** Files are open until so many lines are shown, and a file shows so many at a time. */
export const LINES_STEP = 1500;

/** A file with what the reader has done to it. */
export interface Reviewed {
  file: File;
  /** Changes with its contents. */
  mark: string;
  /** The id of its element. */
  anchor: string;
  isOpen: boolean;
  isViewed: boolean;
  /** Its comments, each with the index of its last line. */
  placed: [Comment, number][];
  setOpen(isOpen: boolean): void;
  setViewed(isViewed: boolean): void;
  /** Absent once its lines are here. */
  load?(): void;
  /** Its diff with the unchanged lines; nothing if the file has changed again. */
  readWhole(signal: AbortSignal): Promise<Line[] | undefined>;
  context?: { label: string; change(): void };
  isBusy?: boolean;
  isCut?: boolean;
  failure?: Failure;
}

interface Props extends Reviewed {
  range: Range;
  /** The comments that this browser has sent. */
  sent: Comment[];
  split: boolean;
  /** Absent where nobody would read them. */
  comments?: Comments;
  untested?: UntestedLines[];
}

function begin({ file, range: { turn } }: Props, comments: Comments, at: number, extend: boolean): void {
  const open = comments.read().find(({ id, isOpen }) => isOpen && id === newest.value);
  const end = open && placeOf(open, file);
  if (extend && open && end !== undefined) {
    const first = Math.max(0, end - open.lines.length + 1);
    const [from, to] = [Math.min(at, first), Math.max(at, end)];
    return update(comments, open.id, {
      lines: file.lines.slice(from, to + 1),
      around: neighbours(file, from, to),
      turn,
    });
  }
  const around = neighbours(file, at, at);
  const comment = { id: uuid(), path: file.path, turn, lines: [file.lines[at]!], around, text: "", isOpen: true };
  newest.value = comment.id;
  comments.change((all) => [...all.filter(({ text }) => text.trim()), comment]);
}

export function FileDiff(props: Props) {
  const { file, anchor, isOpen, isViewed, placed, range, split, comments, load, context, isBusy } = props;
  useEffect(() => void (isOpen && !isBusy && load?.()), [isOpen, props.mark, !load]);
  const whole = useWhole(props);
  const [steps, setSteps] = useState(1);
  const sentPlace = (comment: Comment) => placeOfSent(comment, file, range.since_turn);
  const sent = props.sent.map((comment): [Comment, number | undefined] => [comment, sentPlace(comment).at]);
  const limit = Math.max(steps * LINES_STEP, ...[...placed, ...sent].map(([, at = 0]) => at + 1));
  const lines = useMemo(() => file.lines.slice(0, limit), [file, limit]);
  // Typing in a comment does not draw the lines again.
  const places = [...placed, ...sent].map(([{ id, lines }, at]) => `${id} ${at} ${lines.length}`).join();
  const commenting = useMemo((): Commenting | undefined => {
    if (!comments) return undefined;
    const [selected, below] = [new Set<number>(), new Map<number, ComponentChildren>()];
    for (const [{ lines }, at] of placed) lines.forEach((_, back) => selected.add(at - back));
    for (const [, at] of [...placed, ...sent]) {
      if (at === undefined) continue;
      const here = placed.filter(([, other]) => other === at);
      below.set(
        at,
        <div class="comments">
          {sent.map(([it, other]) => other === at && <SentComment key={it.id} comment={it} {...sentPlace(it)} />)}
          {here.map(([{ id }]) => (
            <CommentBox key={id} comments={comments} id={id} />
          ))}
        </div>,
      );
    }
    return { selected, below, begin: (at, extend) => begin(props, comments, at, extend) };
  }, [file, range.turn, places, Boolean(comments)]);
  return (
    <section class="card file" id={anchor}>
      <header>
        <h2>
          <button aria-expanded={isOpen} onClick={() => props.setOpen(!isOpen)}>
            <Icon name="fold" />
            <span>
              <code>{fileName(file.path)}</code> <span class="quiet">{fileName(file.notes.join(", "))}</span>
            </span>
          </button>
        </h2>
        <CommentCount number={placed.length} /> <Sums {...file} />
        <label>
          <input type="checkbox" checked={isViewed} onChange={() => props.setViewed(!isViewed)} />
          <span>Viewed</span>
        </label>
      </header>
      {isOpen && isImage(file.path) && <ImageDiff key={props.mark} {...range} path={file.path} notes={file.notes} />}
      {/* A new or deleted file has only one side. */}
      {isOpen && lines.length > 0 && (
        <Lines
          path={file.path}
          lines={lines}
          whole={whole}
          commenting={commenting}
          untested={props.untested}
          split={split && !file.notes.some((note) => note === "new" || note === "deleted")}
        />
      )}
      {isOpen && file.lines.length > limit && (
        <button class="more" onClick={() => setSteps(Math.floor(limit / LINES_STEP) + 1)}>
          Show more ({count(file.lines.length - limit, "line")})
        </button>
      )}
      {isOpen && (
        <>
          <Problem failure={props.failure} />
          {sent.some(([, at]) => at === undefined) && !load && (
            <div class="comments apart">
              {sent.map(([it, at]) => at === undefined && <SentComment key={it.id} comment={it} {...sentPlace(it)} />)}
            </div>
          )}
          {props.isCut && (
            <p class="note waiting">
              The page shows the first 1 MiB of this file's diff. The downloaded patch has all of it.
            </p>
          )}
          {(load || context) && (
            <button class="more" aria-disabled={isBusy} onClick={() => isBusy || (load ?? context!.change)()}>
              {isBusy ? "Loading…" : (context?.label ?? "Load the changes")}
            </button>
          )}
        </>
      )}
    </section>
  );
}

export function CommentCount({ number }: { number: number }) {
  if (number === 0) return null;
  return (
    <span class="commented" role="img" aria-label={count(number, "comment")}>
      <Icon name="comment" />
      {number}
    </span>
  );
}
