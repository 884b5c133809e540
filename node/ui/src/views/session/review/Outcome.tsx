// Beside the diff: the checks, and the pull request or the button that makes one.

import { useState } from "preact/hooks";
import { change } from "../../../api/http";
import type { Pull, Session } from "../../../api/types";
import { count, number, reference, revealed } from "../../../format";
import { Dialog } from "../../../parts/Dialog";
import { Icon } from "../../../parts/Icon";
import { Problem } from "../../../parts/small";
import type { Item } from "../../../state/live";
import { useAction, useQuery } from "../../../state/query";
import { TestSummaries, describeCheck } from "../Tests";
import { Link, Mark } from "../Work";

const NAMES_MAX = 8;

export function Checks({ row, session }: { row: Item; session?: Session }) {
  const { results = [], tests = [], round = 0 } = session?.summary?.checks ?? {};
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
      <TestSummaries checks={session?.summary?.checks} />
      {tests.length > 0 && <a href={`#/sessions/${row.id}/details`}>Show the tests</a>}
      {round > 0 && <p class="quiet">Failures went back to the agent {round === 1 ? "once" : count(round, "time")}.</p>}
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

export function PullRequest({ row, unsent }: { row: Item; unsent: number }) {
  const { pull } = row;
  const mayPublish = !pull || pull.state === "merged" || pull.state === "closed";
  const forges = useQuery("ListForges", mayPublish ? {} : undefined, { topics: ["forge"] });
  const forge = forges.data?.forges.find(({ project }) => project === row.project);
  const [asking, setAsking] = useState(false);
  const action = useAction();
  const close = () => setAsking(false);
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
          {!pull && <Uncommitted session={row.id} />}
          {unsent > 0 && <p class="note waiting">You have {count(unsent, "comment")} that the agent has not seen.</p>}
          {row.checks === "failed" && <p class="note waiting">Its checks have failed.</p>}
          <Problem failure={action.failure} />
          <div class="buttons">
            <button onClick={close}>Cancel</button>
            <button
              class="primary"
              aria-disabled={action.busy}
              onClick={() => action.run(() => change("PublishSession", { session_id: row.id }).then(close))}
            >
              Publish
            </button>
          </div>
        </Dialog>
      )}
    </section>
  );
}
