// A task's result as the cluster has decided it, and the dialog that accepts a failure.

import { useState } from "preact/hooks";
import { change } from "../../api/http";
import type { Session } from "../../api/types";
import { person, revealed, sentence } from "../../format";
import { Dialog } from "../../parts/Dialog";
import { Problem, Prose } from "../../parts/small";
import { useAction } from "../../state/query";
import { AssessmentMarks } from "./Assessment";
import { isOutdated } from "./change";
import { KnownFailures } from "./Tests";
import { OutcomeMark } from "./Work";

export function Result({ session }: { session?: Session }) {
  const result = session?.result;
  if (!result) return null;
  const because = result.accepted_because && `: ${result.accepted_because}`;
  const accepted = result.accepted_by && `by ${person(result.accepted_by)}${because}`;
  const noEvidence = result.no_evidence ? `no evidence, because ${result.no_evidence}` : "";
  // A rewind brings back the result of the checks on those files.
  const failsNow = result.proof?.level === "checks_fail";
  const doubts = result.proof?.doubts ?? "";
  const isCurrent = !isOutdated(session) && !failsNow;
  const remarks = result.remarks.filter((remark) => !doubts.includes(remark));
  // The stored reason of a stop has the runner's code in it.
  const isStop = ["stopped", "time_limit"].includes(session.status_reason?.kind ?? "");
  const reason = isStop ? session.status_reason!.text : result.reason;
  const texts = [accepted, reason, doubts, ...remarks, noEvidence].filter(Boolean);
  return (
    <div class="outcome" tabIndex={0} role="group" aria-label="Its result">
      <p class="marks">
        <OutcomeMark outcome={result.outcome} proof={result.proof?.level} />
        {isCurrent && <KnownFailures checks={result.checks} />}
        {isCurrent && <AssessmentMarks result={result} session={session.id} />}
        {texts.map((text) => (
          <bdi class={text === reason || text === doubts ? undefined : "quiet"}>
            <Prose text={sentence(revealed(text))} />
          </bdi>
        ))}
      </p>
    </div>
  );
}

export function Accept({ session, close }: { session: Session; close(): void }) {
  const [reason, setReason] = useState("");
  const action = useAction();
  const accept = () => change("AcceptTask", { session: session.id, reason }).then(close);
  return (
    <Dialog title={`Accept ${session.name}?`} onClose={close}>
      <p>Its work is handed on as it is. The failure and your name stay in its result.</p>
      <label>
        Reason
        <input value={reason} maxLength={200} onInput={(event) => setReason(event.currentTarget.value)} />
      </label>
      <Problem failure={action.failure} />
      <div class="buttons">
        <button onClick={close}>Cancel</button>
        <button class="primary" aria-disabled={action.busy} onClick={() => action.run(accept)}>
          Accept
        </button>
      </div>
    </Dialog>
  );
}
