// The attempts at one task in one table, with the diff of any of them below it.

import { useState } from "preact/hooks";
import { change } from "../../../api/http";
import type { Attempt } from "../../../api/types";
import { Sums } from "../../../diff/Lines";
import { compact, count, dollars, revealed, sentence } from "../../../format";
import { Dialog } from "../../../parts/Dialog";
import { Badge, Loaded, Problem, Prose, Table } from "../../../parts/small";
import { StatusBadge } from "../../../parts/Status";
import { rows, type Item } from "../../../state/live";
import { useAction, useQuery } from "../../../state/query";
import { go, parameter, setParameter } from "../../../state/route";
import { EvidenceMarks } from "../Assessment";
import { Mark, OutcomeMark } from "../Work";
import { FileDiff } from "./FileDiff";
import { useDiff, useFiles } from "./files";
import { isSplit, Layouts } from "./Layouts";
import { DiffNotes, FilePages } from "./notes";
import "../../../style/review.css";

const RULES: Record<string, string> = {
  best: "When all have ended, one that passes its checks is chosen: by its evidence, then the fewest files, new tests and the fewest tokens. You can choose first.",
  first: "The first one that passes its checks without editing them is chosen, unless you choose first.",
  manual: "None is published or handed on until you choose.",
};

export function Attempts({ row }: { row: Item }) {
  const rivals = [...rows.value.values()].filter(
    (it) => it.attempt_of === row.attempt_of && it.project === row.project,
  );
  // Counting lines takes a diff of each attempt, so tokens alone are no reason to ask again.
  const after = rivals
    .map((it) => `${it.state} ${it.turns} ${it.checks} ${it.files_changed} ${it.chosen} ${it.outcome} ${it.proof}`)
    .join();
  const query = useQuery("ListAttempts", { session: row.id, count_lines: true }, { after });
  const [asking, setAsking] = useState<Attempt | undefined>(undefined);
  const shown = rows.value.get(parameter("of")) ?? row;
  const show = ({ session }: Attempt) => {
    setParameter("of", session);
    // On a telephone the table fills the screen.
    requestAnimationFrame(() => document.querySelector(".attempts .toolbar")?.scrollIntoView({ block: "nearest" }));
  };
  return (
    <div class="pane stack attempts">
      <Loaded query={query}>
        {({ name, choose, attempts, notes }) => {
          const chosen = attempts.find(({ chosen }) => chosen);
          const actions = (attempt: Attempt) => (
            <span class="buttons">
              <button
                aria-label={`Diff of ${attempt.name}`}
                aria-pressed={attempt.session === shown.id}
                onClick={() => show(attempt)}
              >
                Diff
              </button>
              {!attempt.chosen && (
                <button aria-label={`Choose ${attempt.name}`} onClick={() => setAsking(attempt)}>
                  Choose
                </button>
              )}
            </span>
          );
          return (
            <>
              <p>
                <strong>
                  {count(attempts.length, "attempt")} at {name}.
                </strong>{" "}
                <span class="quiet">
                  {chosen ? `${chosen.name} is the one that is published and handed on.` : RULES[choose || "best"]}
                </span>
              </p>
              <Table
                label="Attempts"
                columns={["Attempt", "Agent", "State", "Checks", "Change", "Tokens", "Cost", "Actions"]}
                numbersFrom={4}
                rows={attempts.map((attempt) => [...cellsOf(attempt), actions(attempt)])}
              />
              {notes.map((note) => (
                <p class="note">
                  <Prose text={sentence(revealed(note))} />
                </p>
              ))}
            </>
          );
        }}
      </Loaded>
      <AttemptDiff key={shown.id} row={shown} />
      {asking && <Choose attempt={asking} close={() => setAsking(undefined)} />}
    </div>
  );
}

function cellsOf({
  session,
  name,
  agent,
  model,
  state,
  checks,
  rounds,
  chosen,
  outcome,
  proof,
  edited_tests,
  evidence,
  ...size
}: Attempt) {
  const row = rows.value.get(session);
  return [
    <span>
      <a href={`#/sessions/${session}`}>{name}</a> {chosen && <Badge tone="good">chosen</Badge>}
    </span>,
    <span>
      {agent} <span class="quiet">{model}</span>
    </span>,
    outcome ? <OutcomeMark outcome={outcome} proof={proof} /> : row ? <StatusBadge row={row} /> : state,
    <span>
      {checks ? <Mark of="" state={checks} /> : <span class="quiet">none</span>}{" "}
      {edited_tests.length > 0 && <Badge tone="waiting">edited tests</Badge>}{" "}
      {checks && <EvidenceMarks evidence={evidence} />}
      {rounds > 0 && <span class="quiet unbroken">{`${rounds} ${rounds === 1 ? "fix" : "fixes"}`}</span>}
    </span>,
    <span class="unbroken">
      {count(size.files_changed, "file")}{" "}
      {size.lines_added !== undefined && <Sums added={size.lines_added} removed={size.lines_removed ?? 0} />}
    </span>,
    <span class="unbroken">{compact(size.tokens)}</span>,
    <span class="unbroken">
      {size.is_extrapolated
        ? `${dollars(size.micro_usd)} (estimate)`
        : size.is_unpriced
          ? "unknown"
          : dollars(size.micro_usd)}
    </span>,
  ];
}

function AttemptDiff({ row }: { row: Item }) {
  const range = { session: row.id, turn: 0 };
  const query = useDiff(range, true, `${row.turns} ${row.files_changed} ${row.live}`);
  const files = useFiles(range, query, []);
  return (
    <>
      <div class="toolbar">
        <h2 class="line">{row.name}</h2>
        <a href={`#/sessions/${row.id}/changes`}>Comment on it</a>
        <Layouts />
      </div>
      <Loaded query={query}>
        {(diff) => (
          <>
            <DiffNotes diff={diff} />
            <FilePages diff={diff} />
            {diff.files_changed === 0 && !diff.is_pending && <p class="quiet">No files changed.</p>}
            {files.map((it) => (
              <FileDiff key={it.file.path} {...it} range={range} sent={[]} split={isSplit.value} />
            ))}
            {files.length > 0 && <FilePages diff={diff} />}
          </>
        )}
      </Loaded>
    </>
  );
}

function Choose({ attempt, close }: { attempt: Attempt; close(): void }) {
  const action = useAction();
  const choose = () =>
    change("ChooseAttempt", { session: attempt.session }).then(() => {
      close();
      go(`#/sessions/${attempt.session}/attempts`);
    });
  return (
    <Dialog title={`Choose ${attempt.name}?`} onClose={close}>
      <p>
        Only its work is published and handed on. The other attempts are stopped, and keep their conversations and
        files.
      </p>
      {attempt.checks === "failed" && <p class="note waiting">Its checks have failed.</p>}
      {attempt.edited_tests.length > 0 && (
        <p class="note waiting">
          It has changed existing tests or checks: <code>{revealed(attempt.edited_tests.join(", "))}</code>
        </p>
      )}
      <Problem failure={action.failure} />
      <div class="buttons">
        <button onClick={close}>Cancel</button>
        <button class="primary" aria-disabled={action.busy} onClick={() => action.run(choose)}>
          Choose
        </button>
      </div>
    </Dialog>
  );
}
