import { useLayoutEffect, useMemo, useRef, useState } from "preact/hooks";
import type { ConversationMessage, Session } from "../../../api/types";
import { count, person } from "../../../format";
import { Images } from "../../../images/Images";
import { imagesIn, withoutImages } from "../../../images/marks";
import { Icon } from "../../../parts/Icon";
import { Empty, Loading, Problem } from "../../../parts/small";
import type { Item } from "../../../state/live";
import { useAction } from "../../../state/query";
import { Markdown } from "../../../text/Markdown";
import { TurnActions } from "../TurnActions";
import { stateOf } from "../send";
import { Composer } from "./Composer";
import { useMessages, type Part } from "./messages";
import { Steps } from "./Steps";
import { turnsOf, type Turn } from "./turns";
import "../../../style/conversation.css";

const AT_END_PX = 40;
const SPEAKERS: Record<string, string> = { person: "Person", agent: "Agent" };
const DOINGS: Record<string, string> = { pending: "Queued…", starting: "Starting…", working: "Working…" };

const sizesOf = ({ scrollHeight, clientHeight }: HTMLElement): string => `${scrollHeight} ${clientHeight}`;

/** Follows the end of the conversation for as long as the reader is there, and stays in place when earlier messages come. */
function useScrolling(part?: Part) {
  const pane = useRef<HTMLDivElement>(null);
  const last = useRef({ atEnd: true, top: 0, fromEnd: 0, sizes: "" });
  const [isAway, setAway] = useState(false);
  const toEnd = () => {
    pane.current!.scrollTo(0, pane.current!.scrollHeight);
    last.current = { ...last.current, atEnd: true, top: pane.current!.scrollTop, sizes: sizesOf(pane.current!) };
  };
  const onScroll = () => {
    // A scroll's event comes a frame later, when another tab may be open.
    if (!pane.current) return;
    const { scrollHeight, scrollTop: top, clientHeight } = pane.current;
    // It is not the reader leaving if the content or the pane has changed its size, which can also scroll it.
    const sizes = sizesOf(pane.current);
    const hasStayed = top >= last.current.top || sizes !== last.current.sizes;
    const atEnd = scrollHeight - top - clientHeight < AT_END_PX || (last.current.atEnd && hasStayed);
    last.current = { ...last.current, atEnd, top, sizes };
    setAway(!atEnd);
  };
  // What the reader unfolds stays where it is.
  const onClick = ({ target }: MouseEvent) => {
    if ((target as HTMLElement).closest("summary, .more")) {
      last.current.atEnd = false;
      setTimeout(onScroll, 100);
    }
  };
  useLayoutEffect(() => {
    const observer = new ResizeObserver(() => last.current.atEnd && pane.current && toEnd());
    for (const element of [pane.current!, pane.current!.firstElementChild!]) observer.observe(element);
    return () => observer.disconnect();
  }, []);
  // Measured before the new messages are drawn.
  if (pane.current) last.current.fromEnd = pane.current.scrollHeight - pane.current.scrollTop;
  useLayoutEffect(() => pane.current!.scrollTo(0, pane.current!.scrollHeight - last.current.fromEnd), [part?.before]);
  return { pane, isAway, toEnd, onScroll, onClick };
}

export function Conversation({ row, session }: { row: Item; session?: Session }) {
  const { part, failure, readEarlier } = useMessages(row);
  const { pane, isAway, toEnd, onScroll, onClick } = useScrolling(part);
  const earlier = useAction();
  const turns = useMemo(() => part && turnsOf(part), [part]);
  const doing = row.checks === "running" ? "Running the checks…" : DOINGS[stateOf(row)];
  return (
    <>
      <div
        class="card pane conversation"
        ref={pane}
        onScroll={onScroll}
        onClick={onClick}
        tabIndex={0}
        role="log"
        aria-label="Conversation"
      >
        <div>
          {!part && !failure && <Loading />}
          {turns?.length === 0 && !doing && (
            <Empty icon="sessions" title="Nothing was said yet">
              <p>{row.outcome ? "The task ended before the agent began." : "Write the first message below."}</p>
            </Empty>
          )}
          {Boolean(part?.before) && (
            <button class="earlier-part" aria-disabled={earlier.busy} onClick={() => earlier.run(readEarlier)}>
              Show earlier ({count(part!.before, "message")})
            </button>
          )}
          <Problem failure={earlier.failure} />
          {part?.before === 0 && row.turns > 0 && session && (
            <div class="turn-end">
              <span>Start</span>
              <TurnActions session={session} turn={0} />
            </div>
          )}
          {turns?.map((turn) => (
            <OneTurn key={turn.number} turn={turn} row={row} session={session} />
          ))}
          {part && doing && <p class="doing quiet">{doing}</p>}
          {part && !doing && row.state === "running" && (
            <p class="quiet">
              The agent has not said what it is doing. <a href={`#/sessions/${row.id}/terminal`}>Its terminal</a> shows
              whether the project's setup still runs.
            </p>
          )}
        </div>
        {isAway && (
          <button class="to-end" aria-label="Go to the newest message" title="Go to the newest message" onClick={toEnd}>
            <Icon name="down" />
          </button>
        )}
      </div>
      <Problem failure={failure} />
      {session && <Composer row={row} session={session} onSent={toEnd} />}
    </>
  );
}

function OneTurn({ turn: { number, blocks }, row, session }: { turn: Turn; row: Item; session?: Session }) {
  const tree = session?.summary?.tree ?? "";
  const content = useMemo(
    () =>
      blocks.map((block) =>
        "said" in block ? (
          <Said key={block.key} {...block.said} />
        ) : (
          <Steps key={block.key} steps={block.steps} tree={tree} />
        ),
      ),
    [blocks, tree],
  );
  return (
    <section class="turn">
      <h2 class="unseen">Turn {number}</h2>
      {content}
      {number <= row.turns && session && (
        <div class="turn-end">
          <span aria-hidden="true">Turn {number}</span>
          <a
            class="button small"
            aria-label={`Diff of turn ${number}`}
            href={`#/sessions/${row.id}/changes?turn=${number}`}
          >
            <Icon name="diff" />
            Diff
          </a>
          <TurnActions session={session} turn={number} />
        </div>
      )}
    </section>
  );
}

function Said(message: ConversationMessage) {
  const { text, words = text, notices } = message;
  return (
    <>
      {notices && (
        <details class="message notice-said">
          <summary class="line">
            <strong>Stratavore</strong> {notices.split("\n", 1)[0]!.replace("[Stratavore] ", "")}
          </summary>
          <pre tabIndex={0}>
            {notices.replaceAll("[Stratavore] ", "") + (message.truncated && !words ? "\n… (cut here)" : "")}
          </pre>
        </details>
      )}
      {(words || !notices) && <Words {...message} text={words} />}
    </>
  );
}

function Words({ role, text, truncated, authors = [] }: ConversationMessage) {
  const speaker = SPEAKERS[role];
  const images = role === "person" ? imagesIn(text) : [];
  return (
    <div class={`message ${speaker ? role : "note"}-said`}>
      {authors.length > 0 ? (
        <p class="author">{authors.map(person).join(", ")}</p>
      ) : (
        <span class="unseen">{speaker ?? "Note"}: </span>
      )}
      {speaker ? (
        <Markdown text={images.length > 0 ? withoutImages(text) : text} isTyped={role === "person"} />
      ) : (
        <p class="words">{text}</p>
      )}
      <Images names={images} />
      {truncated && (
        <p class="note waiting">
          This message is too long for the page. <code>stratavore sessions show --transcript</code> prints all of it.
        </p>
      )}
    </div>
  );
}
