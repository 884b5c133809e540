// Lets a task that has not succeeded go on, as `stratavore resume --task` and `resume -m` do.

import type { OverviewRow } from "../../api/types";
import { revealed, sentence } from "../../format";
import { Dialog } from "../../parts/Dialog";
import { Loaded, Problem, Prose } from "../../parts/small";
import { kept } from "../../state/kept";
import { useAction, useQuery } from "../../state/query";
import { plain } from "../../text/plain";
import { reportText } from "../../text/report";
import { Plan } from "../session/Plan";
import { continuation, resume } from "../session/relaunch";
import { Field } from "../start/Field";

export function Continue({ row, close }: { row: OverviewRow; close(): void }) {
  return row.has_plan ? <Plan id={row.id} name={row.name} close={close} /> : <Message row={row} close={close} />;
}

function Message({ row, close }: { row: OverviewRow; close(): void }) {
  const query = useQuery("GetSession", { session: row.id });
  const draft = kept(`continue/${row.id}`, "");
  const action = useAction();
  const [session, text] = [query.data?.session, draft.read().trim()];
  const asks = row.outcome === "needs_answer";
  const verb = asks ? "Answer" : "Continue";
  // Without a conversation there is nobody to tell, and the task begins again.
  const startsOver = session && !session.summary?.own_id;
  const send = async () => {
    await resume(session!, startsOver ? "" : text || continuation(session!), action.idFor(text));
    draft.change(() => "");
    close();
  };
  const result = session?.result;
  const question = asks && result?.report && reportText(result.report).split("\n").map(plain).join("\n");
  return (
    <Dialog title={`${verb} ${row.name}`} onClose={close}>
      <Loaded query={query}>
        {() => (
          <p class="words">
            <Prose text={revealed(question || sentence(result?.reason || row.detail))} />
          </p>
        )}
      </Loaded>
      {!asks && (
        <p class="chips">
          <a href={`#/sessions/${row.id}/terminal`}>See its output</a>
          {result?.reason.includes("stratavore secrets set") && (
            <>
              · <a href="#/settings">Set a key first</a>
            </>
          )}
        </p>
      )}
      {startsOver ? (
        <p class="quiet">It has no conversation, so its command starts from the beginning.</p>
      ) : (
        <Field
          label={asks ? "Your answer" : "Your message"}
          hint={asks ? "The task goes on with it." : "Without one, the agent is told why it has not succeeded."}
        >
          <textarea
            rows={3}
            value={draft.read()}
            onInput={({ currentTarget }) => draft.change(() => currentTarget.value)}
          />
        </Field>
      )}
      <Problem failure={action.failure} />
      <div class="buttons">
        <button onClick={close}>Cancel</button>
        <button
          class="primary"
          disabled={!session || (asks && !text)}
          aria-disabled={action.busy}
          onClick={() => action.run(send)}
        >
          {verb}
        </button>
      </div>
    </Dialog>
  );
}
