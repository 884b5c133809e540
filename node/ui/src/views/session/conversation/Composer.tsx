// The field for the next message, below the messages that still wait for the agent.

import { call, change } from "../../../api/http";
import type { Session, WaitingMessage } from "../../../api/types";
import { count, person } from "../../../format";
import { AttachButton, DraftImages, useImages } from "../../../images/Images";
import { imagesIn, withImages, withoutImages } from "../../../images/marks";
import { Badge, Problem } from "../../../parts/small";
import { kept } from "../../../state/kept";
import type { Item } from "../../../state/live";
import { me } from "../../../state/me";
import { useAction, useQuery } from "../../../state/query";
import { touched } from "../../../state/screen";
import { hasScreen, obstacle, send, stateOf } from "../send";
import { GrowingField, isSubmit, Unkept } from "../Writing";
import { POLL_MS } from "./messages";

const STATES: Record<string, string> = { waiting: "waits", taken: "with the agent", unfinished: "has no end yet" };

export function Composer({ row, session, onSent }: { row: Item; session: Session; onSent(): void }) {
  const draft = kept(`message/${row.id}`, "");
  const text = draft.read();
  const waiting = useQuery("ListMessages", { session: row.id }, { after: row, every: row.live ? POLL_MS : undefined });
  const messages = waiting.data?.messages ?? [];
  const [action, withdrawal] = [useAction(), useAction()];
  const why = obstacle(row, session);
  const keptImages = kept<string[]>(`images/${row.id}`, []);
  const images = useImages(keptImages, !hasScreen(session));
  const message = withImages(text.trim(), images.names);
  const submit = () => {
    if (why || !message || images.isBusy) return;
    action.run(async () => {
      await send(row, session, message, action.idFor(message));
      images.remove(images.names);
      // What was typed while it was on its way stays.
      draft.change((now) => (now.startsWith(text) ? now.slice(text.length) : now));
      waiting.refresh();
      onSent();
    });
  };
  const withdraw = ({ id }: WaitingMessage) =>
    withdrawal.run(async () => {
      // The list has only the beginning of a long message, and nothing has it after the withdrawal.
      const { messages } = await call("ListMessages", { session: row.id, whole: id });
      const whole = messages.find((message) => message.id === id)?.text ?? "";
      await change("WithdrawMessage", { session_id: row.id, message_id: id }).finally(() => void waiting.refresh());
      draft.change((now) => [withoutImages(whole), now].filter(Boolean).join("\n\n"));
      keptImages.change((now) => [...new Set([...imagesIn(whole), ...now])]);
    });
  // A telephone's keyboard has no Shift+Enter.
  const sends = (event: KeyboardEvent) =>
    isSubmit(event) || (event.key === "Enter" && !event.shiftKey && !event.isComposing && !touched.value);
  const isBusy = row.live && !["idle", "failed"].includes(stateOf(row));
  const hint =
    why ||
    (!row.live ? "Write a message to resume it" : isBusy ? "Write a message for its next step" : "Write a message");
  return (
    <div class="composing">
      {messages.length > 0 && (
        <ul class="card mailbox" aria-label="Messages that wait" tabIndex={0}>
          {messages.map((message) => (
            <Waiting key={message.id} message={message} withdraw={() => withdraw(message)} />
          ))}
        </ul>
      )}
      <Problem failure={action.failure ?? (waiting.failure?.passing ? undefined : waiting.failure)} />
      <Problem failure={withdrawal.failure} />
      <Unkept />
      <DraftImages {...images} />
      <form class="composer" onSubmit={(event) => (event.preventDefault(), submit())}>
        <GrowingField
          aria-label="Message"
          placeholder={hint}
          value={text}
          onText={(text) => draft.change(() => text)}
          onKeyDown={(event) => sends(event) && (event.preventDefault(), submit())}
          {...images.handlers}
        />
        {!hasScreen(session) && <AttachButton {...images} />}
        <button class="primary" title={hint} disabled={Boolean(why) || !message || action.busy || images.isBusy}>
          Send
        </button>
      </form>
      <p class="quiet hint wide-only">
        {(text && why) || (!touched.value && "Enter sends, and Shift+Enter begins a new line.")}
      </p>
    </div>
  );
}

function Waiting({ message, withdraw }: { message: WaitingMessage; withdraw(): void }) {
  const { text, bytes, state, sender } = message;
  return (
    <li>
      <Badge tone={state === "taken" ? "working" : "queued"}>{STATES[state] ?? state}</Badge>
      <details>
        <summary class="line">
          {person(sender) !== me.value?.name && <strong>{person(sender)}: </strong>}
          <bdi>{text}</bdi>
        </summary>
        <p class="words">{text}</p>
        {bytes > 2048 && <p class="quiet">This is the beginning of {count(bytes, "byte")}.</p>}
      </details>
      {state !== "taken" && (
        <button class="small" title="Takes it back into the message field" onClick={withdraw}>
          Withdraw
        </button>
      )}
    </li>
  );
}
