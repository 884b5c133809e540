// Above the diff: the checks and the pull request.

import type { Pull, Session } from "../../../api/types";
import { count, reference, revealed } from "../../../format";
import { Icon } from "../../../parts/Icon";
import { Problem, Prose } from "../../../parts/small";
import type { Item } from "../../../state/live";
import { isOperator } from "../../../state/me";
import { useQuery } from "../../../state/query";
import { checksOf, isOutdated } from "../change";
import { TestSummaries, describeCheck } from "../Tests";
import { ciState, Link, Mark, pullState } from "../Work";

export function Checks({ row, session }: { row: Item; session?: Session }) {
  const { results = [], tests = [], round = 0 } = checksOf(session) ?? {};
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
          <Mark of="CI" state={ciState(pull)} />
          <Mark of="" state={pull.review} />
        </p>
      )}
      {pull.issue > 0 && pull.issue_url !== pull.url && <Link url={pull.issue_url} text={`Issue #${pull.issue}`} />}
      {pull.detail && (
        <p class={pull.state === "stuck" ? "note waiting" : "quiet"}>
          <bdi>
            <Prose text={revealed(pull.detail)} />
          </bdi>
        </p>
      )}
    </>
  );
}

export function PullRequest({ row, session }: { row: Item; session?: Session }) {
  const { pull } = row;
  const earlier = session?.earlier_pulls.filter(({ number }) => number > 0) ?? [];
  const forges = useQuery("ListForges", pull ? undefined : {}, { topics: ["forge"] });
  const hasForge = forges.data?.forges.some(({ project }) => project === row.project);
  return (
    <section class="card padded pull">
      <header>
        <h2>Pull request</h2>
        {pull ? (
          <Mark of="" state={pullState(pull)} />
        ) : (
          <span class="quiet">{earlier.length > 0 ? "none open" : "none yet"}</span>
        )}
      </header>
      {pull && <PullFacts pull={pull} />}
      {earlier.map((one) => (
        <p key={one.id} class="quiet">
          Earlier: <Link url={one.url} text={`${reference(one)} ${revealed(one.title)}`} /> ({one.state})
        </p>
      ))}
      <Problem failure={forges.failure} />
      {hasForge === false && (
        <p class="quiet">
          The project is not connected to a forge, so download the patch instead.{" "}
          {!session?.spec?.session?.repository ? null : isOperator(row.project) ? (
            <a href={`#/projects/${row.project}`}>Connect it on the project's page.</a>
          ) : (
            "An operator can connect it on the project's page."
          )}
        </p>
      )}
    </section>
  );
}
