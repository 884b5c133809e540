// Beside the diff: the checks, and the pull request or the button that makes one.

import { useState } from "preact/hooks";
import { change, type Sparse } from "../../../api/http";
import type { ChangeAction, Pull, Session } from "../../../api/types";
import { count, number, reference, revealed } from "../../../format";
import { Dialog } from "../../../parts/Dialog";
import { Icon } from "../../../parts/Icon";
import { Problem } from "../../../parts/small";
import type { Item } from "../../../state/live";
import { useAction, useQuery } from "../../../state/query";
import { Field } from "../../start/Field";
import { advises, checksOf, isOutdated } from "../change";
import { act } from "../relaunch";
import { TestSummaries, describeCheck } from "../Tests";
import { Link, Mark } from "../Work";

const NAMES_MAX = 8;

export function Checks({ row, session }: { row: Item; session?: Session }) {
  const { results = [], tests = [], round = 0 } = checksOf(session) ?? {};
  const action = useAction();
  const isDue = ["outdated", "missing"].includes(session?.change?.checks ?? "");
  const isOpen = row.pull && !["merged", "closed"].includes(row.pull.state);
  // The project's repository is the only source that the page can update from.
  const mayUpdate = advises(session, "update") || (!isOpen && !!session?.spec?.session?.repository && !!session.result);
  const start = (asked: Sparse<ChangeAction>) => () =>
    action.run(() => act(session!, asked, action.idFor(JSON.stringify(asked) + row.runner)));
  return (
    <section class="card padded checks">
      <header>
        <h2>Checks</h2>
        {row.checks ? <Mark of="" state={row.checks} /> : <span class="quiet">none have run</span>}
      </header>
      {results.length > 0 && (
        <ul>
          {results.map((check) => (
            <li class={check.failure ? "failed" : "good"}>
              <Icon name={check.failure ? "cross" : "check"} />
              <div>
                <code>{revealed(check.name ?? check.command)}</code>
                <p class={check.failure ? "quiet" : "unseen"}>{describeCheck(check)}</p>
              </div>
            </li>
          ))}
        </ul>
      )}
      {isOutdated(session) && <p class="quiet">The files, the checks or the base have changed since they ran.</p>}
      <TestSummaries checks={checksOf(session)} />
      {tests.length > 0 && <a href={`#/sessions/${row.id}/details`}>Show the tests</a>}
      {round > 0 && <p class="quiet">Failures went back to the agent {round === 1 ? "once" : count(round, "time")}.</p>}
      <Problem failure={action.failure} />
      {!row.live && (isDue || mayUpdate) && (
        <p class="chips">
          {isDue && (
            <button aria-disabled={action.busy} onClick={start({ check: true })}>
              Run the checks
            </button>
          )}
          {mayUpdate && (
            <button aria-disabled={action.busy} onClick={start({ fetch: {} })}>
              Update from {session?.change?.branch ?? "its base"}
            </button>
          )}
        </p>
      )}
    </section>
  );
}

function PullFacts({ pull }: { pull: Pull }) {
  return (
    <>
      {pull.number > 0 && <Link url={pull.url} text={`${reference(pull)} ${revealed(pull.title)}`} />}
      {pull.branch && (
        <p class="quiet">
          <code>{pull.branch}</code> into <code>{pull.base}</code>
        </p>
      )}
      {(pull.ci || pull.review) && (
        <p class="chips">
          <Mark of="CI" state={pull.ci} />
          <Mark of="" state={pull.review} />
        </p>
      )}
      {pull.issue > 0 && pull.issue_url !== pull.url && <Link url={pull.issue_url} text={`Issue #${pull.issue}`} />}
      {pull.detail && (
        <p class={pull.state === "stuck" ? "note waiting" : "quiet"}>
          <bdi>{revealed(pull.detail)}</bdi>
        </p>
      )}
    </>
  );
}

/** The diff begins after this work, so the person has not reviewed it. */
function Uncommitted({ session }: { session: string }) {
  const { data, failure } = useQuery("GetDiff", { session, uncommitted_at_start: true });
  const work = data?.uncommitted_at_start;
  if (!data && !failure) return <p class="quiet">Looking for work that was uncommitted when it began…</p>;
  if (!work) {
    return (
      <p class="note waiting">
        Anything that was uncommitted when it began is published too, and cannot be listed now.
      </p>
    );
  }
  if (work.files === 0) return null;
  return (
    <p class="note waiting">
      The diff does not show what was uncommitted when the session began. That is published too, unless it was undone:{" "}
      <code>{revealed(work.paths.slice(0, NAMES_MAX).join(", "))}</code>
      {work.files > NAMES_MAX && ` and ${number(work.files - NAMES_MAX)} more`}
    </p>
  );
}

export function PullRequest({ row, session, unsent }: { row: Item; session?: Session; unsent: number }) {
  const { pull } = row;
  const mayPublish = !pull || pull.state === "merged" || pull.state === "closed";
  const forges = useQuery("ListForges", mayPublish ? {} : undefined, { topics: ["forge"] });
  const forge = forges.data?.forges.find(({ project }) => project === row.project);
  const [asking, setAsking] = useState(false);
  const action = useAction();
  const close = () => setAsking(false);
  // What the person has not edited stays the agent's, and follows later turns.
  const [title, setTitle] = useState<string | undefined>(undefined);
  const [description, setDescription] = useState<string | undefined>(undefined);
  const stated = session?.change;
  const publish = () => change("PublishSession", { session_id: row.id, title, description }).then(close);
  return (
    <section class="card padded pull">
      <header>
        <h2>Pull request</h2>
        {pull ? <Mark of="" state={pull.state} /> : <span class="quiet">none yet</span>}
      </header>
      {pull && <PullFacts pull={pull} />}
      <Problem failure={forges.failure} />
      {forge && (
        <button onClick={() => setAsking(true)}>
          <Icon name="pull" />
          {pull ? "Publish again" : "Publish"}
        </button>
      )}
      {forges.data && !forge && (
        <p class="quiet">
          To publish from here, run <code>stratavore forge connect {row.project}</code>. Or fetch the work with{" "}
          <code>stratavore pull {row.name}</code>.
        </p>
      )}
      {asking && (
        <Dialog title={`Publish ${row.name}?`} onClose={close}>
          <p>
            Its work becomes a pull request in <strong>{forge?.repository}</strong>, and so does that of each later
            turn.
          </p>
          {stated?.tree && (
            <>
              <Field label="Title">
                <input
                  value={title ?? stated.title ?? ""}
                  maxLength={200}
                  onInput={({ currentTarget }) => setTitle(currentTarget.value)}
                />
              </Field>
              <Field
                label="Description"
                hint={
                  stated.description_is_cut
                    ? "Only its beginning is shown. An edit replaces all of it."
                    : "If you edit a text, later turns keep yours."
                }
              >
                <textarea
                  rows={5}
                  value={description ?? stated.description ?? ""}
                  onInput={({ currentTarget }) => setDescription(currentTarget.value)}
                />
              </Field>
            </>
          )}
          {!pull && <Uncommitted session={row.id} />}
          {unsent > 0 && <p class="note waiting">You have {count(unsent, "comment")} that the agent has not seen.</p>}
          {row.checks === "failed" && <p class="note waiting">Its checks have failed.</p>}
          {row.checks === "outdated" && <p class="note waiting">Its checks are outdated, so they run first.</p>}
          {row.warnings > 0 && <p class="note waiting">It has {count(row.warnings, "open warning")}.</p>}
          <Problem failure={action.failure} />
          <div class="buttons">
            <button onClick={close}>Cancel</button>
            <button class="primary" aria-disabled={action.busy} onClick={() => action.run(publish)}>
              Publish
            </button>
          </div>
        </Dialog>
      )}
    </section>
  );
}
