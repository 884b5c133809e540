import { call, type Options, type Sparse } from "../../api/http";
import type { ListPullsRequest, ListPullsResponse, Pull } from "../../api/types";
import { capital, reference, revealed } from "../../format";
import { Paged } from "../../parts/Paged";
import { Age, Choice, Loaded, NeedsDeveloper, Problem, Prose, Section } from "../../parts/small";
import { rows } from "../../state/live";
import { isDeveloper, isOperator } from "../../state/me";
import { inStackOrder } from "../../state/merging";
import { useQuery } from "../../state/query";
import { parameter } from "../../state/route";
import { ciState, Link, Mark, pullState } from "../session/Work";

/** The node lists by id, so the newest can be on any page. */
async function readAll(request: Sparse<ListPullsRequest>, options: Options): Promise<ListPullsResponse> {
  const pulls: Pull[] = [];
  let page_token = "";
  do {
    const page = await call("ListPulls", { ...request, page_token }, options);
    pulls.push(...page.pulls);
    page_token = page.next_page_token;
  } while (page_token);
  pulls.sort((a, b) => b.updated_at_unix_ms - a.updated_at_unix_ms);
  return { pulls: inStackOrder(pulls, (pull) => pull.builds_on), next_page_token: "" };
}

export function Pulls({ project, hasRepository }: { project: string; hasRepository: boolean }) {
  const [mayRead, all] = [isDeveloper(project), parameter("pulls") === "all"];
  const query = useQuery(
    "ListPulls",
    mayRead ? { project, all } : undefined,
    { topics: ["pull"], every: 10_000 },
    readAll,
  );
  const forges = useQuery("ListForges", mayRead ? {} : undefined, { topics: ["forge"], every: 30_000 });
  if (!mayRead)
    return (
      <Section title="Pull requests">
        <NeedsDeveloper what="Pull requests" />
      </Section>
    );
  const forge = forges.data?.forges.find((forge) => forge.project === project);
  const which = (
    <Choice
      name="pulls"
      label="Which pull requests"
      options={[
        ["", "Open"],
        ["all", "All"],
      ]}
    />
  );
  const hint = forge
    ? `The label \`${forge.label}\` on an issue of ${forge.repository} starts one.`
    : !hasRepository
      ? "Pull requests need a repository on a forge, and this project has a directory."
      : `Pull requests need a connected forge. ${isOperator(project) ? "“Connect its forge” above" : "An operator"} can set that up.`;
  // Names are used again, also in other projects.
  const sessions = new Map([...rows.value.values()].flatMap(({ pull, id }) => (pull ? [[pull.id, id]] : [])));
  return (
    <Section title="Pull requests" total={query.data?.pulls.filter(({ number }) => number).length} action={which}>
      {!query.failure && <Problem failure={forges.failure} />}
      {forge?.problem && (
        <p class="note failed">
          The forge cannot be read, so this list may be old: <Prose text={revealed(forge.problem)} />
        </p>
      )}
      <Loaded query={query}>
        {({ pulls }) =>
          pulls.length === 0 ? (
            <p class="quiet">
              {all ? "There is none yet." : "None is open."} {forges.data && <Prose text={hint} />}
            </p>
          ) : (
            <Paged items={pulls} first={8}>
              {(shown) => (
                <ul class="card entries">
                  {shown.map((pull) => (
                    <Entry key={pull.id} pull={pull} session={sessions.get(pull.id)} />
                  ))}
                </ul>
              )}
            </Paged>
          )
        }
      </Loaded>
    </Section>
  );
}

function Entry({ pull, session }: { pull: Pull; session?: string }) {
  return (
    <li>
      <div>
        <p class="chips">
          <bdi class="name">{revealed(pull.title || rows.value.get(session ?? "")?.task_title || pull.session)}</bdi>
          <Mark of="" state={pullState(pull)} />
          <Mark of="CI" state={ciState(pull)} />
          <Mark of="" state={pull.review} />
        </p>
        {pull.detail && (
          <p>
            <bdi>
              <Prose text={capital(revealed(pull.detail))} />
            </bdi>
          </p>
        )}
        <p class="quiet about">
          {pull.number ? <Link url={pull.url} text={`${reference(pull)} on the forge`} /> : "Not opened"} ·{" "}
          {pull.issue > 0 && pull.issue !== pull.number && (
            <>
              <Link url={pull.issue_url} text={`issue #${pull.issue}`} /> ·{" "}
            </>
          )}
          {session && (
            <>
              <a href={`#/sessions/${session}/changes`}>{pull.session}</a> ·{" "}
            </>
          )}
          <Age at={pull.updated_at_unix_ms} ago />
        </p>
      </div>
    </li>
  );
}
