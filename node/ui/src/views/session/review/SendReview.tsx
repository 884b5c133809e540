// All comments once more, and the button that sends them as one message.

import type { Session } from "../../../api/types";
import { count } from "../../../format";
import { Dialog } from "../../../parts/Dialog";
import { Problem } from "../../../parts/small";
import { kept } from "../../../state/kept";
import type { Item } from "../../../state/live";
import { useAction } from "../../../state/query";
import { obstacle, send } from "../send";
import { GrowingField, isSubmit } from "../Writing";
import { CommentBox } from "./CommentBox";
import { inOrder, messageOf, rememberSent, type Comments } from "./comments";

interface Props {
  row: Item;
  session: Session;
  comments: Comments;
  /** The last turn that has ended and is in the diff. */
  reviewed: number;
  onClose(): void;
  onSent(): void;
}

export function SendReview({ row, session, comments, reviewed, onClose, onSent }: Props) {
  const summary = kept(`summary/${row.id}`, "");
  const all = comments.read();
  const written = all.filter(({ text }) => text.trim());
  const message = messageOf(summary.read(), written, reviewed);
  const action = useAction();
  const why = obstacle(row, session);
  const submit = () => {
    if (why || !message) return;
    const sentSummary = summary.read();
    action.run(async () => {
      await send(row, session, message, action.idFor(message));
      rememberSent(row.id, written, reviewed);
      // What was changed while the message was on its way, perhaps in another tab, stays.
      comments.change((now) => now.filter(({ id, text }) => !all.some((sent) => sent.id === id && sent.text === text)));
      summary.change((now) => (now === sentSummary ? "" : now));
      onSent();
    });
  };
  return (
    <Dialog title="Send your review" onClose={onClose} wide>
      <GrowingField
        aria-label="About the whole change"
        placeholder="Anything about the whole change?"
        value={summary.read()}
        onText={(text) => summary.change(() => text)}
        onKeyDown={(event) => isSubmit(event) && submit()}
      />
      {all.length === 0 ? (
        <p class="quiet">To comment on a line, press its number in the diff.</p>
      ) : (
        <div class="comments">
          {inOrder(all).map(({ id }) => (
            <CommentBox key={id} comments={comments} id={id} withQuote />
          ))}
        </div>
      )}
      <Problem failure={action.failure} />
      <p class="quiet">
        {why
          ? `${why}. Your review is kept.`
          : `${row.name} gets this as one message${row.live ? "" : ", and is resumed"}.`}
      </p>
      <div class="buttons">
        <button onClick={onClose}>Keep for later</button>
        <button class="primary" disabled={Boolean(why) || !message} aria-disabled={action.busy} onClick={submit}>
          {written.length > 0 ? `Send ${count(written.length, "comment")}` : "Send"}
        </button>
      </div>
    </Dialog>
  );
}
