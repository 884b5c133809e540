// Shows a task's whole plan, and approves or corrects it.

import { useState } from "preact/hooks";
import { change } from "../../api/http";
import type { Session } from "../../api/types";
import { revealed, sentence } from "../../format";
import { Dialog } from "../../parts/Dialog";
import { Loaded, Problem } from "../../parts/small";
import { kept } from "../../state/kept";
import { useAction, useQuery } from "../../state/query";
import { Markdown } from "../../text/Markdown";
import { Field } from "../start/Field";

export function Plan({ id, name, close }: { id: string; name: string; close(): void }) {
  const query = useQuery("GetSession", { session: id });
  return (
    <Dialog title={`Plan for ${name}`} wide onClose={close}>
      <Loaded query={query}>{() => <Decision latest={query.data!.session!} close={close} />}</Loaded>
    </Dialog>
  );
}

function Decision({ latest, close }: { latest: Session; close(): void }) {
  // A newer plan must not take the place of the one that the person is reading.
  const [session] = useState(latest);
  const { result } = session;
  const report = result?.report;
  const conversation = useQuery(
    "GetConversation",
    report?.answer_is_cut ? { session: session.id, newest: 100 } : undefined,
  );
  const draft = kept(`plan/${session.id}`, "");
  const action = useAction();
  if (!result?.plan || !report) return <p>No plan waits for approval any more.</p>;
  const whole = conversation.data?.messages
    .filter(({ role, text }) => role === "agent" && text.startsWith(report.answer))
    .pop();
  const isCut = report.answer_is_cut && (!whole || whole.truncated);
  const correction = draft.read().trim();
  const send = async () => {
    const answer = correction ? { message: correction, plan: true } : { approve_plan: result.plan };
    await change("ContinueTask", { task: session.id, ...answer }, action.idFor(correction));
    draft.change(() => "");
    close();
  };
  return (
    <>
      <Markdown text={whole?.text ?? report.answer} />
      {isCut && (
        <p class="quiet">
          This is only the beginning. <code>stratavore sessions show {session.name} --transcript</code> has the rest.
        </p>
      )}
      {result.remarks.map((remark) => (
        <p class="quiet">{sentence(revealed(remark))}</p>
      ))}
      <Field label="Your correction" hint="The agent answers with a new plan. Leave this empty to approve.">
        <textarea
          rows={3}
          value={draft.read()}
          onInput={({ currentTarget }) => draft.change(() => currentTarget.value)}
        />
      </Field>
      <Problem failure={action.failure ?? conversation.failure} />
      <div class="buttons">
        <button onClick={close}>Cancel</button>
        <button disabled={!correction} aria-disabled={action.busy} onClick={() => action.run(send)}>
          Send correction
        </button>
        <button
          class="primary"
          disabled={isCut || Boolean(correction)}
          aria-disabled={action.busy}
          onClick={() => action.run(send)}
        >
          Approve
        </button>
      </div>
    </>
  );
}
