// Going back to the end of a turn: in a new session, or with this one's files.

import { useState } from "preact/hooks";
import { call, change, Failure } from "../../api/http";
import { open } from "../../api/stream";
import type { Session } from "../../api/types";
import { Dialog } from "../../parts/Dialog";
import { Icon } from "../../parts/Icon";
import { Problem } from "../../parts/small";
import { kept } from "../../state/kept";
import { useAction } from "../../state/query";
import { go } from "../../state/route";

interface Props {
  session: Session;
  /** 0 is the time before the first turn. */
  turn: number;
}

const when = (turn: number): string => (turn ? `after turn ${turn}` : "at the start");

/** Returns the id of a new session with the conversation and the files as they were after `turn`. */
async function fork(session: Session, turn: number, message: string, requestId: string): Promise<string> {
  const { origin } = await call("GetConversation", { session: session.id, newest: 1 });
  if (!origin) throw new Failure("nothing of this session is stored yet", "try again in a moment", "NOT_FOUND");
  // The copy keeps the session's mode, and without a message it waits for one.
  const request = { task: session.id, fork: { ...origin, turn }, message, interactive: {} };
  const { task } = await change("ContinueTask", request, requestId);
  return task!.id;
}

/** The host does it. Server-sent events get through where WebSockets do not, and only the first message is needed. */
function rewind(session: Session, turn: number): Promise<void> {
  return new Promise((done, fail) => {
    const stream = open<{ exit?: object }>(
      "events",
      "Tunnel",
      { open: { session_id: session.id, rewind: turn } },
      {
        message: ({ exit }) => exit && (stream.close(), done()),
        closed: (_, failure) =>
          fail(
            failure ??
              new Failure(
                "the connection ended, and it is not known whether the files were put back",
                "look at the changes",
              ),
          ),
      },
    );
  });
}

export function TurnActions({ session, turn }: Props) {
  const [asking, setAsking] = useState<"fork" | "rewind" | undefined>(undefined);
  const close = () => setAsking(undefined);
  // A turn's files are stored a moment after its end.
  const isStored = Boolean(session.summary?.checkpoint) && turn <= session.summary!.checkpoint_turn;
  return (
    <>
      <button class="small" disabled={!isStored} aria-label={`Fork ${when(turn)}`} onClick={() => setAsking("fork")}>
        <Icon name="fork" />
        Fork
      </button>
      <button
        class="small"
        disabled={!isStored}
        aria-label={`Rewind to the files ${when(turn)}`}
        onClick={() => setAsking("rewind")}
      >
        <Icon name="rewind" />
        Rewind
      </button>
      {asking === "fork" && <Fork session={session} turn={turn} close={close} />}
      {asking === "rewind" && <Rewind session={session} turn={turn} close={close} />}
    </>
  );
}

function Fork({ session, turn, close }: Props & { close(): void }) {
  const draft = kept(`fork/${session.id}`, "");
  const message = draft.read();
  const action = useAction();
  const start = async () => {
    const id = await fork(session, turn, message.trim(), action.idFor(message));
    draft.change(() => "");
    go(`#/sessions/${id}`);
  };
  return (
    <Dialog title={`Fork ${when(turn)}?`} onClose={close}>
      <p>A new session starts with the conversation and the files as they were then. {session.name} stays as it is.</p>
      {session.spec?.session?.agent !== "command" && (
        <textarea
          rows={3}
          aria-label="First message"
          placeholder="What shall it do instead? You can also say that later."
          value={message}
          onInput={({ currentTarget }) => draft.change(() => currentTarget.value)}
        />
      )}
      <Problem failure={action.failure} />
      <div class="buttons">
        <button onClick={close}>Cancel</button>
        <button class="primary" aria-disabled={action.busy} onClick={() => action.run(start)}>
          Fork
        </button>
      </div>
    </Dialog>
  );
}

function Rewind({ session, turn, close }: Props & { close(): void }) {
  const action = useAction();
  const start = async () => {
    await rewind(session, turn);
    close();
    go(`#/sessions/${session.id}/changes?rewound=${turn}`);
  };
  return (
    <Dialog title="Rewind the files?" onClose={close}>
      <p>
        They are put back as they were {when(turn)}. The conversation and the commits stay, so tell the agent in your
        next message.
      </p>
      <p class="quiet">
        The present files are stored first: <code>stratavore salvage list {session.name}</code> finds them.
      </p>
      <Problem failure={action.failure} />
      <div class="buttons">
        <button onClick={close}>Cancel</button>
        <button class="danger" aria-disabled={action.busy} onClick={() => action.run(start)}>
          Rewind
        </button>
      </div>
    </Dialog>
  );
}
