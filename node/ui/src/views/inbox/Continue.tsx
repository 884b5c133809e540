// Lets a task go on, as `stratavore run --continue` does: with a message, another model, a new limit or a fresh conversation.

import { useState } from "preact/hooks";
import { costLimitOf, timeLimitOf, timeLimitText } from "../../amounts";
import { change } from "../../api/http";
import type { OverviewRow, Session } from "../../api/types";
import { revealed, sentence } from "../../format";
import { Dialog } from "../../parts/Dialog";
import { Loaded, Problem, Prose } from "../../parts/small";
import { kindOf } from "../../state/groups";
import { kept } from "../../state/kept";
import { launchNotes } from "../../state/notes";
import { useAction, useQuery } from "../../state/query";
import { plain } from "../../text/plain";
import { reportText } from "../../text/report";
import { advises, inOwnMode, needsKey, repositoryAddress } from "../session/change";
import { Plan } from "../session/Plan";
import { editAndRetry, type Draft } from "../start/draft";
import { Field, Tick } from "../start/Field";
import { ModelPicker } from "../start/Pickers";

interface Props {
  row: OverviewRow;
  /** The person has asked for another model. */
  isRetry?: boolean;
  close(): void;
}

export const verbOf = (row: OverviewRow): string =>
  row.next === "answer" ? "Answer" : kindOf(row) === "checks_failed" ? "Fix" : "Continue";

export function Continue({ row, isRetry, close }: Props) {
  const showsPlan = row.has_plan && !isRetry;
  const query = useQuery("GetSession", showsPlan ? undefined : { session: row.id });
  if (showsPlan) return <Plan id={row.id} name={row.name} close={close} />;
  return (
    <Dialog title={isRetry ? `Retry ${row.name} with another model` : `${verbOf(row)} ${row.name}`} onClose={close}>
      <Loaded query={query}>
        {({ session }) => <Form row={row} session={session!} isRetry={isRetry} close={close} />}
      </Loaded>
    </Dialog>
  );
}

/** All that the dialog has. */
interface Entered {
  text?: string;
  model?: string;
  cost?: string;
  minutes?: string;
  fresh?: boolean;
  plan?: boolean;
}

const carriedOver = (draft: Draft, { text = "", model, cost, minutes, plan }: Entered): Draft => ({
  ...draft,
  prompt: draft.prompt?.includes(text.trim()) ? draft.prompt : `${draft.prompt ?? ""}\n\n${text}`.trim(),
  model: model || draft.model,
  cost: cost || draft.cost,
  minutes: minutes || draft.minutes,
  plans: plan ?? draft.plans,
});

function LimitField({
  label,
  hint,
  value,
  set,
}: {
  label: string;
  hint: string;
  value: string;
  set(to: string): void;
}) {
  return (
    <Field label={label} hint={hint}>
      <input
        inputMode="decimal"
        placeholder="as before"
        value={value}
        onInput={(event) => set(event.currentTarget.value)}
      />
    </Field>
  );
}

function Form({ row, session, isRetry, close }: Props & { session: Session }) {
  const draft = kept<Entered | string>(`continue/${row.id}`, {});
  // Release 0.6.0 kept only the text.
  const whole = (value: Entered | string): Entered => (typeof value === "string" ? { text: value } : value);
  const entered = whole(draft.read());
  const options = {
    text: "",
    model: "",
    cost: "",
    minutes: "",
    fresh: advises(session, "fresh"),
    plan: false,
    ...entered,
  };
  const set = (changes: Entered) => draft.change((now) => ({ ...whole(now), ...changes }));
  const action = useAction();
  const text = options.text.trim();
  const asks = advises(session, "answer") && !isRetry;
  // Without a conversation there is nobody to tell, and the task begins again.
  const startsOver = !session.summary?.own_id;
  const model = options.model.trim() || undefined;
  const send = async () => {
    const request = {
      task: session.id,
      message: (!startsOver && text) || undefined,
      model,
      cost_limit_micro_usd: costLimitOf(options.cost),
      max_runtime_ms: timeLimitOf(options.minutes),
      fresh: (!startsOver && options.fresh) || undefined,
      ...(options.plan ? { plan: true } : inOwnMode(session)),
    };
    const { notes } = await change("ContinueTask", request, action.idFor(JSON.stringify(request)));
    launchNotes.value = { id: session.id, notes };
    draft.change(() => ({}));
    close();
  };
  const { result, spec, summary } = session;
  const question = asks && result?.report && reportText(result.report).split("\n").map(plain).join("\n");
  const why = question || (result?.succeeded ? "" : sentence(session.status_reason?.text || row.detail));
  const modelField = (
    <Field label="Model" hint={summary?.model ? `So far it has used ${summary.model}.` : undefined}>
      <ModelPicker
        agent={spec?.session?.agent ?? ""}
        placeholder={isRetry ? "" : "as before"}
        value={options.model}
        onInput={({ currentTarget }) => set({ model: currentTarget.value })}
      />
    </Field>
  );
  const limit = spec?.max_runtime_ms && timeLimitText(spec.max_runtime_ms);
  const timeField = (
    <LimitField
      label="Time limit in minutes"
      hint={limit ? `For each run. So far it is ${limit}.` : "For each run. So far it has none."}
      value={options.minutes}
      set={(minutes) => set({ minutes })}
    />
  );
  const needsTime = kindOf(row) === "time_limit";
  const [hasOptions] = useState(
    Boolean(options.fresh || options.plan || options.model || options.cost || (!needsTime && options.minutes)),
  );
  const needsModel = isRetry || session.next[0]?.kind === "other_model";
  return (
    <>
      {why && (
        <p class="words">
          <Prose text={revealed(why)} />
        </p>
      )}
      {!asks && !result?.succeeded && (
        <p class="chips">
          <a href={`#/sessions/${row.id}/terminal`} onClick={close}>
            See its output
          </a>
          {needsKey(session) && (
            <>
              · <a href="#/settings">Set a key first</a>
            </>
          )}
          {startsOver && !needsKey(session) && spec?.session?.repository && (
            <>
              · <a href={repositoryAddress(row.project)}>Check the repository and its git token</a>
            </>
          )}
        </p>
      )}
      {needsModel && modelField}
      {needsTime && timeField}
      {startsOver ? (
        <p class="quiet">It has no conversation, so its command starts from the beginning.</p>
      ) : (
        <Field
          label={asks ? "Your answer" : "Your message"}
          hint={
            asks
              ? "The task goes on with it."
              : "Optional. The agent goes on with its files, and is told of any failure."
          }
        >
          <textarea rows={3} value={options.text} onInput={({ currentTarget }) => set({ text: currentTarget.value })} />
        </Field>
      )}
      <details open={hasOptions}>
        <summary class="quiet">More options</summary>
        <div class="form">
          {!needsModel && modelField}
          <LimitField
            label="Cost limit in dollars"
            hint="For the whole task, including what it has spent."
            value={options.cost}
            set={(cost) => set({ cost })}
          />
          {!needsTime && timeField}
          <Tick
            label="Begin a fresh conversation on the same files"
            checked={options.fresh}
            onChange={(fresh) => set({ fresh })}
          />
          <Tick label="Plan first" checked={options.plan} onChange={(plan) => set({ plan })} />
        </div>
      </details>
      <Problem failure={action.failure} />
      <div class="buttons">
        <button onClick={close}>Cancel</button>
        {isRetry && spec?.session?.prompt && (
          <button onClick={() => editAndRetry(session, (earlier) => carriedOver(earlier, entered))}>Start over</button>
        )}
        <button
          class="primary"
          disabled={(asks && !text) || (isRetry && !model)}
          aria-disabled={action.busy}
          onClick={() => action.run(send)}
        >
          {isRetry ? "Retry" : verbOf(row)}
        </button>
      </div>
    </>
  );
}
