// The review of a session's changes.

import { useEffect, useState } from "preact/hooks";
import type { Session } from "../../../api/types";
import { Sums } from "../../../diff/Lines";
import { count } from "../../../format";
import { Icon } from "../../../parts/Icon";
import { lazy } from "../../../parts/lazy";
import { Age, Empty, Loaded } from "../../../parts/small";
import type { Item } from "../../../state/live";
import { parameter, setParameter } from "../../../state/route";
import { roomy } from "../../../state/screen";
import { checksOf } from "../change";
import { TurnActions } from "../TurnActions";
import { Unkept } from "../Writing";
import { CommentBox, SentComment } from "./CommentBox";
import { commentsOf, inOrder, sentCommentsOf } from "./comments";
import { FileDiff } from "./FileDiff";
import { FileList } from "./FileList";
import { useDiff, useFiles } from "./files";
import { isSplit, Layouts } from "./Layouts";
import { DiffNotes, FilePages } from "./notes";
import { Checks, PullRequest } from "./Outcome";
import { TurnChoice, useRange } from "./range";
import { SendReview } from "./SendReview";
import { Summary } from "./Summary";
import "../../../style/review.css";

const Conversation = lazy(() => import("../conversation/Conversation").then((module) => module.Conversation));

const BESIDE = "Show the conversation beside the diff";

export function Changes({ row, session }: { row: Item; session?: Session }) {
  const { range, choice, reviewed, learn } = useRange(row);
  const { turn, since_turn } = range;
  const isPast = turn > 0 && turn < row.turns;
  const rewound = parameter("rewound");
  const query = useDiff(range, !isPast, isPast || `${row.turns} ${row.files_changed} ${row.live} ${rewound}`);
  useEffect(() => learn(query.data?.reviewed_turn), [query.data]);
  const comments = commentsOf(row.id);
  const all = comments.read();
  const unsent = all.filter(({ text }) => text.trim()).length;
  const files = useFiles(range, query, all);
  const unplaced = all.filter((comment) => !files.some(({ placed }) => placed.some(([it]) => it === comment)));
  const talks = session && session.spec?.session?.agent !== "command";
  // The line numbers are those of the files that were checked.
  const untested = turn === 0 && !row.live ? checksOf(session)?.coverage?.untested : undefined;
  const [hasAside, setAside] = useState(true);
  const sentComments = sentCommentsOf(row.id)
    .read()
    .filter((comment) => since_turn === undefined || comment.reviewed === since_turn);
  const untouched = sentComments.filter(({ path }) => !files.some(({ file }) => file.path === path));
  const showsConversation = hasAside && talks && roomy.value;
  const [sending, setSending] = useState(false);
  // The number of turns that had ended when a review was sent.
  const [sentAfter, setSentAfter] = useState<number | undefined>(undefined);
  const sent = () => {
    setSending(false);
    setSentAfter(row.turns);
    setParameter("turn", "");
    setParameter("rewound", "");
  };
  return (
    <>
      <div class="toolbar">
        <TurnChoice row={row} choice={choice} reviewed={reviewed} />
        {files.length > 0 && (
          <span class="totals">
            <span>{count(query.data!.files_changed, "file")}</span>{" "}
            <Sums added={query.data!.lines_added} removed={query.data!.lines_removed} />
          </span>
        )}
        <span class="quiet stored wide-only">
          {Boolean(query.data?.stored_at_unix_ms) && (
            <>
              stored <Age at={query.data!.stored_at_unix_ms} ago />
            </>
          )}
        </span>
        <button class="plain refresh" title="Refresh" aria-label="Refresh" onClick={query.refresh}>
          <Icon name="refresh" />
        </button>
        {talks && roomy.value && (
          <button
            class="plain beside"
            title={BESIDE}
            aria-label={BESIDE}
            aria-pressed={hasAside}
            onClick={() => setAside(!hasAside)}
          >
            <Icon name="beside" />
          </button>
        )}
        <Layouts />
        {talks && (
          <button class={unsent ? "primary" : undefined} onClick={() => setSending(true)}>
            Review{unsent > 0 && <span class="count">{unsent}</span>}
          </button>
        )}
      </div>
      <Unkept />
      {sentAfter !== undefined && (
        <p class={`note ${row.turns > sentAfter ? "good" : ""}`} role="status">
          {row.turns > sentAfter
            ? "A turn has ended since your review. "
            : "Your review is sent. The diff follows when the turn ends. "}
          <a href={`#/sessions/${row.id}/conversation`}>Read the answer</a>
        </p>
      )}
      <div class={`pane review ${showsConversation ? "" : "alone"}`}>
        {showsConversation && (
          <div class="talk">
            <Conversation row={row} session={session} />
          </div>
        )}
        <div class="stack changes" key={choice} tabIndex={0} role="group" aria-label="The change">
          {since_turn !== undefined && (
            <p class="note">
              This is only what has changed since the review after turn {since_turn}.{" "}
              <button class="link" onClick={() => setParameter("turn", "all")}>
                Show all changes
              </button>
            </p>
          )}
          {turn === 0 && <Summary row={row} session={session} />}
          <div class="facts-of-change">
            <Checks row={row} session={session} />
            <PullRequest row={row} session={session} />
          </div>
          {files.length > 1 && <FileList files={files} />}
          {rewound && !turn && (
            <p class="note good" role="status">
              The files were put back as they were {rewound === "0" ? "at the start" : `after turn ${rewound}`}.
            </p>
          )}
          {session && turn > 0 && turn <= row.turns && (
            <div class="turn-end">
              <span>Turn {turn}</span>
              <TurnActions session={session} turn={turn} />
            </div>
          )}
          <Loaded query={query}>
            {(diff) => (
              <>
                <DiffNotes diff={diff} />
                <FilePages diff={diff} />
                {unplaced.length > 0 && (
                  <section class="comments">
                    <h2>Comments not sent yet, on lines that are not in this diff</h2>
                    {inOrder(unplaced).map(({ id }) => (
                      <CommentBox key={id} comments={comments} id={id} withQuote />
                    ))}
                  </section>
                )}
                {diff.files_changed === 0 && !diff.is_pending && (
                  <Empty
                    icon="check"
                    title={`No files changed${turn ? " in this turn" : since_turn === undefined ? "" : " since the review"}`}
                  >
                    <p>What the task adds, edits or deletes appears here, turn by turn.</p>
                  </Empty>
                )}
                {files.map((it) => (
                  <FileDiff
                    key={it.file.path}
                    {...it}
                    range={range}
                    sent={sentComments.filter(({ path }) => path === it.file.path)}
                    split={isSplit.value}
                    comments={talks ? comments : undefined}
                    untested={untested?.filter(({ path }) => path === it.file.path)}
                  />
                ))}
                {since_turn !== undefined &&
                  untouched.length > 0 &&
                  diff.files.length === diff.files_changed &&
                  !diff.is_pending && (
                    <section class="comments">
                      <h2>Your comments on files that have not changed since</h2>
                      {inOrder(untouched).map((comment) => (
                        <SentComment key={comment.id} comment={comment} isOutdated={false} />
                      ))}
                    </section>
                  )}
                {files.length > 0 && <FilePages diff={diff} />}
              </>
            )}
          </Loaded>
        </div>
      </div>
      {sending && session && (
        <SendReview
          row={row}
          session={session}
          comments={comments}
          reviewed={isPast ? turn : row.turns}
          onClose={() => setSending(false)}
          onSent={sent}
        />
      )}
    </>
  );
}
