import { signal } from "@preact/signals";
import { useRef } from "preact/hooks";
import { capital, fileName } from "../../../format";
import { Badge } from "../../../parts/small";
import { CodeBlock } from "../../../text/Code";
import { GrowingField, isSubmit } from "../Writing";
import { quoteOf, rangeOf, remove, update, type Comment, type Comments, type SentPlace } from "./comments";

/** The comment that was opened last in this tab. One that was open before a reload does not take the focus. */
export const newest = signal("");

/** Each key is stored at once. `withQuote` is for a comment that does not stand below its lines. */
export function CommentBox({ comments, id, withQuote }: { comments: Comments; id: string; withQuote?: boolean }) {
  const box = useRef<HTMLDivElement>(null);
  const comment = comments.read().find((comment) => comment.id === id);
  if (!comment) return null;
  const { text, isOpen } = comment;
  const leave = (how: () => void) => {
    // The keyboard goes on from the comment's line.
    const line = box.current!.parentElement!.previousElementSibling;
    [...(line?.querySelectorAll<HTMLElement>("button.gutter") ?? [])].at(-1)?.focus({ preventScroll: true });
    newest.value = "";
    how();
  };
  const close = () => leave(() => (text.trim() ? update(comments, id, { isOpen: false }) : remove(comments, id)));
  const edit = () => ((newest.value = id), update(comments, id, { isOpen: true }));
  return (
    <div class="comment" ref={box}>
      <header>
        <span class="place">
          {withQuote ? (
            <>
              <code>{fileName(comment.path)}</code>, {rangeOf(comment)}
            </>
          ) : (
            capital(rangeOf(comment))
          )}
        </span>
        {!withQuote && <Badge tone="waiting">not sent</Badge>}
        {!isOpen && (
          <button class="small" onClick={edit}>
            Edit
          </button>
        )}
        <button class="small" onClick={() => leave(() => remove(comments, id))}>
          Delete
        </button>
      </header>
      {withQuote && <CodeBlock text={quoteOf(comment)} language="diff" />}
      {isOpen ? (
        <>
          <GrowingField
            aria-label="Your comment"
            placeholder="What should change here?"
            value={text}
            takesFocus={newest.value === id}
            onText={(text) => update(comments, id, { text })}
            onKeyDown={(event) => (isSubmit(event) || event.key === "Escape") && (event.preventDefault(), close())}
          />
          <footer>
            {!withQuote && <span class="quiet wide-only">Shift-click another number for a range.</span>}
            <button class="primary" onClick={close} disabled={!text.trim()}>
              Add to review
            </button>
          </footer>
        </>
      ) : (
        <p class="words">{text}</p>
      )}
    </div>
  );
}

/** `isOutdated` says that its lines have changed since. Where they are not above it, it quotes them as they were. */
export function SentComment({ comment, isOutdated, at }: SentPlace & { comment: Comment }) {
  return (
    <div class="comment sent">
      <header>
        <span class="place">
          {at === undefined ? `${fileName(comment.path)}, ${rangeOf(comment)}` : capital(rangeOf(comment))}
        </span>
        <Badge tone="resting">{isOutdated ? "sent, outdated" : "sent"}</Badge>
      </header>
      {(isOutdated || at === undefined) && <CodeBlock text={quoteOf(comment)} language="diff" />}
      <p class="words">{comment.text}</p>
    </div>
  );
}
