import { useEffect, useLayoutEffect, useMemo, useRef, useState } from "preact/hooks";
import { call, change, Failure, sleep, toBase64 } from "../../api/http";
import type { ConversationMessage, Session } from "../../api/types";
import { number } from "../../format";
import { Empty, Loading, Problem } from "../../parts/small";
import { stateOf } from "../../state/groups";
import { visible, type Item } from "../../state/live";
import { useAction } from "../../state/query";
import { refresher } from "../../state/refresher";
import { resume } from "./resume";

const STEP = 300;
const POLL_MS = 1500;
const ECHO_LOOKS_MAX = 100;
const SPEAKERS: Record<string, string> = {
  person: "Person",
  agent: "Agent",
  tool: "Tool",
  result: "Result",
  note: "Note",
};

function useMessages(row: Item) {
  const [state, setState] = useState<{ messages?: ConversationMessage[]; failure?: Failure }>({});
  const abort = useMemo(() => new AbortController(), []);
  const refresh = useMemo(() => {
    let cursor = "";
    let messages: ConversationMessage[] | undefined;
    return refresher(async () => {
      try {
        for (let more = true; more && !abort.signal.aborted;) {
          const answer = await call("GetConversation", { session: row.id, cursor }, { signal: abort.signal });
          if (answer.reset || answer.messages.length > 0)
            messages = (answer.reset ? [] : messages!).concat(answer.messages);
          ({ cursor, more } = answer);
        }
        setState({ messages });
      } catch (error) {
        setState({ messages, failure: Failure.of(error) });
      }
    }, 200);
  }, []);
  useEffect(() => () => abort.abort(), []);
  const polls = row.live || row.state === "storing" || Boolean(state.failure?.passing);
  useEffect(() => {
    if (!visible.value) return;
    refresh();
    // Lines of a transcript are no events of the cluster.
    const timer = polls ? setInterval(refresh, POLL_MS) : undefined;
    return () => clearInterval(timer);
  }, [row, polls, visible.value]);
  return state;
}

export function Conversation({ row, session }: { row: Item; session?: Session }) {
  const { messages, failure } = useMessages(row);
  const [limit, setLimit] = useState(STEP);
  const pane = useRef<HTMLDivElement>(null);
  const atEnd = useRef(true);
  useLayoutEffect(() => {
    const follow = () => atEnd.current && pane.current?.scrollTo(0, pane.current.scrollHeight);
    const observer = new ResizeObserver(follow);
    observer.observe(pane.current!);
    follow();
    return () => observer.disconnect();
  }, [messages]);
  const scrolled = () =>
    (atEnd.current = pane.current!.scrollHeight - pane.current!.scrollTop - pane.current!.clientHeight < 40);
  const lines = useMemo(() => {
    const first = Math.max(0, (messages?.length ?? 0) - limit);
    return messages?.slice(first).map(({ turn, role, text, truncated }, at) => (
      <div key={first + at} class={`message ${role in SPEAKERS ? role : "note"}-said`}>
        {turn !== messages[first + at - 1]?.turn && <h2>Turn {turn}</h2>}
        <p>
          <span class="unseen">{SPEAKERS[role]}: </span>
          {text}
          {truncated && " … (the rest: stratavore sessions show --transcript)"}
        </p>
      </div>
    ));
  }, [messages, limit]);
  return (
    <>
      <div
        class="card pane conversation"
        ref={pane}
        onScroll={scrolled}
        tabIndex={0}
        role="log"
        aria-label="Conversation"
      >
        {!messages && !failure && <Loading />}
        {messages?.length === 0 && (
          <Empty icon="sessions" title="Nothing was said yet">
            <p>Write the first message below.</p>
          </Empty>
        )}
        {messages && messages.length > limit && (
          <button onClick={() => setLimit(limit + STEP)}>Show earlier ({number(messages.length - limit)})</button>
        )}
        {lines}
      </div>
      <Problem failure={failure} />
      {session && <Composer row={row} session={session} />}
    </>
  );
}

/** Whether the program shows its own screen, and not lines of text. */
const hasScreen = ({ spec, summary }: Session) =>
  spec?.tty && !spec?.session?.chat && spec?.session?.agent !== "acp" && !summary?.task;

async function type(row: Item, session: Session, text: string): Promise<void> {
  const encode = (text: string) => new TextEncoder().encode(text);
  const send = (text: string) => change("SendInput", { runner: row.runner, data: toBase64(encode(text)) });
  const plain = text.replace(/[\0-\x08\x0b-\x1f\x7f-\x9f]/g, "");
  if (hasScreen(session)) {
    const screen = async () => (await call("GetScreen", { runner: row.runner })).rows.join();
    const before = await screen();
    // Pasted, so that line ends stay in the message. An Enter that comes before the program shows it counts as a part of the paste.
    await send(`\x1b[200~${plain}\x1b[201~`);
    for (let looks = 0; looks < ECHO_LOOKS_MAX && (await screen()) === before; looks++) await sleep(100);
    await sleep(300);
    await send("\r");
    return;
  }
  // In this form a chat takes a line for a message, and never for the answer to a question.
  await send(`\x10${JSON.stringify(plain)}\n`);
}

function Composer({ row, session }: { row: Item; session: Session }) {
  const [text, setText] = useState("");
  const action = useAction();
  // On a program's own screen, Enter would answer a question that is open or comes up at that moment.
  const state = stateOf(row);
  const mayType = !row.live || state === "idle" || state === "failed" || (state === "working" && !hasScreen(session));
  const send = () => {
    if (!mayType || !text.trim()) return;
    action.run(async () => {
      await (row.live ? type(row, session, text.trim()) : resume(row, session, text.trim()));
      setText("");
    });
  };
  const hint = !row.live
    ? "Write a message to resume it"
    : mayType
      ? "Write a message"
      : state === "waiting"
        ? "Answer its question first"
        : "You can send when it has finished";
  return (
    <>
      <Problem failure={action.failure} />
      <form class="composer" onSubmit={(event) => (event.preventDefault(), send())}>
        <textarea
          rows={1}
          aria-label="Message"
          placeholder={hint}
          value={text}
          onInput={(event) => setText(event.currentTarget.value)}
          onKeyDown={(event) =>
            event.key === "Enter" && !event.shiftKey && !event.isComposing && (event.preventDefault(), send())
          }
        />
        <button class="primary" title={hint} disabled={!mayType || !text.trim() || action.busy}>
          Send
        </button>
      </form>
    </>
  );
}
