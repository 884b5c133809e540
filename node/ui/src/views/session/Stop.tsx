// The dialog behind Stop while an agent is working: end only what it is doing now, or the whole session.

import { change } from "../../api/http";
import type { Session } from "../../api/types";
import { Dialog } from "../../parts/Dialog";
import { Problem } from "../../parts/small";
import { kept } from "../../state/kept";
import type { Item } from "../../state/live";
import { useAction } from "../../state/query";
import { Field } from "../start/Field";
import { hasScreen, stateOf } from "./send";

export const canInterrupt = (row: Item, session: Session): boolean =>
  ["working", "waiting"].includes(stateOf(row)) && Boolean(session.summary?.takes_messages) && !hasScreen(session);

export function Stop({ row, session, close }: { row: Item; session: Session; close(): void }) {
  const draft = kept(`correction/${row.id}`, "");
  const message = draft.read();
  const action = useAction();
  const request = { task: row.id, message: message.trim(), interrupt: true };
  const interrupt = async () => {
    await change("ContinueTask", request, action.idFor(JSON.stringify(request)));
    draft.change(() => "");
  };
  const end = () => change("KillRunners", { runners: [row.runner] });
  return (
    <Dialog title={`Stop ${row.name}?`} onClose={close}>
      <p>
        Interrupting ends only what the agent is doing now. Without a message, it then{" "}
        {session.summary?.task ? "goes on in another way" : "waits for you"}. If you end the session, its conversation
        and files are kept, and you can resume it.
      </p>
      <Field label="What should it do instead?">
        <textarea rows={3} value={message} onInput={({ currentTarget }) => draft.change(() => currentTarget.value)} />
      </Field>
      <Problem failure={action.failure} />
      <div class="buttons">
        <button onClick={close}>Cancel</button>
        <button class="danger" aria-disabled={action.busy} onClick={() => action.run(() => end().then(close))}>
          End the session
        </button>
        <button class="primary" aria-disabled={action.busy} onClick={() => action.run(() => interrupt().then(close))}>
          Interrupt
        </button>
      </div>
    </Dialog>
  );
}
