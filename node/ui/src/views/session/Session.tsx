// One session or plain runner: what it is, what it asks, and its tabs.

import { useEffect, useState } from "preact/hooks";
import { timeLimitText } from "../../amounts";
import type { StatusReason } from "../../api/types";
import { capital, dollars, person, revealed, sentence } from "../../format";
import { Refused } from "../../parts/Destination";
import { Explanation } from "../../parts/Explanation";
import { Icon } from "../../parts/Icon";
import { lazy } from "../../parts/lazy";
import { QuestionCard } from "../../parts/QuestionCard";
import { Badge, Empty, Loading, Prose } from "../../parts/small";
import { reasonOf, StatusBadge, toneOf } from "../../parts/Status";
import { groupOf, GROUPS, kindOf } from "../../state/groups";
import { hasAllRows, rows, type Item } from "../../state/live";
import { isDeveloper } from "../../state/me";
import { useQuery } from "../../state/query";
import { openQuestions } from "../../state/questions";
import { cameFrom, route } from "../../state/route";
import { narrow } from "../../state/screen";
import { isSandboxed, levelOf } from "../start/isolation";
import { Actions } from "./Actions";
import { Costs } from "./Costs";
import { Details } from "./Details";
import { LaunchNotes } from "./LaunchNotes";
import { useCostLimit } from "./limit";
import { Order } from "./Order";
import { Preview } from "./Preview";
import { Result } from "./Result";
import { hasScreen } from "./send";
import { Warnings } from "./Warnings";
import { Work, WorkMarks } from "./Work";

const Terminal = lazy(() => import("../../terminal/Terminal").then((module) => module.Terminal));
const Conversation = lazy(() => import("./conversation/Conversation").then((module) => module.Conversation));
const Attempts = lazy(() => import("./review/Attempts").then((module) => module.Attempts));
const Changes = lazy(() => import("./review/Changes").then((module) => module.Changes));

/** One that was just started is known to the page a moment later. */
const GRACE_MS = 3000;

export function Session({ id }: { id: string }) {
  const row = rows.value.get(id) ?? [...rows.value.values()].findLast((row) => row.name === id || row.runner === id);
  const [patient, setPatient] = useState(true);
  useEffect(() => {
    const timer = setTimeout(() => setPatient(false), GRACE_MS);
    return () => clearTimeout(timer);
  }, []);
  if (row) return <Known key={row.id} row={row} />;
  if (!hasAllRows.value || patient) return <Loading />;
  return (
    <Empty icon="search" title="This task is not here">
      <p>
        It was deleted, has rested for long, or belongs to a project of others.{" "}
        <code>stratavore sessions --state found</code> lists old ones.
      </p>
      <a class="button" href="#/sessions">
        See the tasks
      </a>
    </Empty>
  );
}

function Known({ row }: { row: Item }) {
  const mayUse = isDeveloper(row.project);
  const query = useQuery("GetSession", row.session && mayUse ? { session: row.id } : undefined, { after: row });
  const session = query.data?.session;
  const costLimit = useCostLimit(session);
  const talks = row.session && session?.spec?.session?.agent !== "command";
  const attempts = row.attempt_of ? ["attempts"] : [];
  const tabs = !mayUse
    ? ["details"]
    : !row.session
      ? ["terminal", "details"]
      : talks
        ? ["conversation", "changes", ...attempts, "terminal", "costs", "details"]
        : ["terminal", "changes", ...attempts, "details"];
  // Chosen once: the tab must not change under the person when the session ends.
  const [prefersText] = useState(narrow.value || !row.live);
  const [opensOnReview] = useState(
    Boolean(row.outcome) && row.files_changed > 0 && ["review", "pull_request"].includes(row.stage),
  );
  const opensOnText = tabs.includes("conversation") && (prefersText || (session && !hasScreen(session)));
  // Until it is known whether this is a chat, a terminal would take the keyboard from somebody for nothing.
  const isUndecided = row.session && mayUse && !session && !query.failure;
  const tab =
    tabs.find((tab) => tab === route.value.path[2]) ??
    (isUndecided
      ? undefined
      : mayUse && opensOnReview
        ? "changes"
        : opensOnText
          ? "conversation"
          : mayUse
            ? "terminal"
            : "details");
  const question = openQuestions.value.find((question) => question.session === row.id);
  // A session that waits for a budget keeps its process for a while, and so its terminal.
  const parked = useQuery("GetRunner", row.state === "parked" ? { runner: row.runner } : undefined, { after: row });
  const isQueued = row.is_queued && !(row.state === "parked" && parked.data?.runner?.host);
  const explainsWait = isQueued && (tab === "terminal" || (tab === "conversation" && row.turns === 0));
  const isExplained =
    (question && row.held_by) ||
    (["waiting_for_host", "quota"].includes(kindOf(row)) && (explainsWait || tab === "details"));
  const isSealed = session?.spec && isSandboxed(levelOf(session.spec.isolation));
  // On a phone, the conversation gets the room of all that needs no decision.
  const isFolded = narrow.value && tab === "conversation" && row.stage !== "needs_you";
  // The review shows these itself, where they scroll with the diff.
  const hasSummary = tab !== "attempts" && tab !== "changes";
  const summary = (
    <>
      {!row.live && hasSummary && <Result session={session} />}
      {hasSummary && <Warnings session={session} />}
      {hasSummary && <Preview session={session} />}
      <Work row={row} onlyOverlaps={!hasSummary} />
    </>
  );
  return (
    <div class="view fills one-session">
      <div class="heading">
        <Back />
        <div class="titles">
          <div>
            <h1 class="line" title={row.task_title}>
              <bdi>{row.task_title || row.name}</bdi>
            </h1>
            <Badges row={row} />
          </div>
          <p class="line quiet">
            {[
              row.task_title && row.name,
              ...spending(row, costLimit, session?.spec?.max_runtime_ms),
              row.project,
              person(row.created_by),
            ]
              .filter(Boolean)
              .join(" · ")}
            {!row.task_title && row.title && (
              <>
                {" "}
                · <bdi>{row.title}</bdi>
              </>
            )}
          </p>
        </div>
        {mayUse && <Actions row={row} session={session} isFolded={isFolded} />}
      </div>

      {!isExplained && <Reason row={row} whole={session?.status_reason} />}
      <LaunchNotes row={row} />
      <Order row={row} />
      <nav class="tabs" aria-label="Session">
        {tabs.map((name) => (
          <a key={name} href={`#/sessions/${row.id}/${name}`} aria-current={name === tab ? "page" : undefined}>
            {capital(name)}
            {name === "changes" && row.files_changed > 0 && <span class="count">{row.files_changed}</span>}
          </a>
        ))}
      </nav>
      {isFolded ? (
        <details class="facts-of-task">
          <summary class="line quiet">
            <WorkMarks row={row} /> More
          </summary>
          {summary}
        </details>
      ) : (
        summary
      )}
      {isSealed && <Refused row={row} />}
      {question && <QuestionCard key={question.id} question={question} gone={false} />}
      {!tab && <Loading />}
      {explainsWait && (
        <section class="card padded pane" tabIndex={0}>
          <h2>It waits to start</h2>
          <Explanation runner={row.runner} hasRemedy={Boolean(row.held_by)} />
        </section>
      )}
      {tab === "terminal" && !isQueued && <Terminal runner={row.runner} live={row.live} />}
      {tab === "conversation" && <Conversation row={row} session={session} />}
      {tab === "changes" && <Changes row={row} session={session} />}
      {tab === "attempts" && <Attempts row={row} />}
      {tab === "costs" && <Costs row={row} query={query} />}
      {tab === "details" && <Details row={row} session={session} costLimit={costLimit} />}
    </div>
  );
}

/** Its cost, with the limits that it has. */
function spending({ cost_micro_usd: spent, is_cost_estimated }: Item, limit?: number | null, ms?: number): string[] {
  const cost = spent === undefined ? "" : `${is_cost_estimated ? "about " : ""}${dollars(spent)}`;
  return [!limit ? cost : `${cost ? `${cost} of` : "up to"} ${dollars(limit)}`, ms ? `up to ${timeLimitText(ms)}` : ""];
}

/** Its group, and what its process does if the group does not say that. */
function Badges({ row }: { row: Item }) {
  const group = groupOf(row);
  if (group === "working" || group === "queued") return <StatusBadge row={row} />;
  return (
    <>
      <Badge tone={toneOf(row)}>{row.is_archived ? "Archived" : GROUPS[group].label}</Badge>
      {row.live && row.state === "idle" && <Badge tone="resting">idle</Badge>}
    </>
  );
}

/** Other parts of the page explain these reasons. */
const SHOWN_ELSEWHERE = ["plan", "predecessors", "pull_stuck"];

/** A row has only the beginning of a long reason, and the session has the `whole`. */
function Reason({ row, whole }: { row: Item; whole?: StatusReason }) {
  const text = reasonOf(row);
  const isInResult =
    !row.live && (text === row.reason || (row.outcome && ["stopped", "time_limit"].includes(kindOf(row))));
  if (!text || isInResult || SHOWN_ELSEWHERE.includes(kindOf(row))) return null;
  return (
    <p class={`note ${toneOf(row)}`}>
      <Prose text={sentence(revealed(whole?.kind === kindOf(row) ? whole.text : text))} />
    </p>
  );
}

/** On a phone a session hides the navigation, so this leads back to the list that the person works through. */
function Back() {
  const {
    path: [place = isDeveloper() ? "inbox" : "sessions", project],
    query,
  } = cameFrom.value;
  const [path, label] =
    place === "inbox"
      ? [place, "Back to the inbox"]
      : place === "projects" && project
        ? [`projects/${project}`, "Back to the project"]
        : [place === "sessions" && query.size > 0 ? `sessions?${query}` : "sessions", "All tasks"];
  return (
    <a class="button plain" href={`#/${path}`} aria-label={label}>
      <Icon name="back" />
    </a>
  );
}
