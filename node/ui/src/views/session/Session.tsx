// One session or plain runner: what it is, what it asks, and its tabs.

import { useEffect, useState } from "preact/hooks";
import { call, change } from "../../api/http";
import { capital, person } from "../../format";
import { Dialog } from "../../parts/Dialog";
import { Explanation } from "../../parts/Explanation";
import { Icon } from "../../parts/Icon";
import { lazy } from "../../parts/lazy";
import { QuestionCard } from "../../parts/QuestionCard";
import { Empty, Loading, Problem, Prose, State } from "../../parts/small";
import { groupOf } from "../../state/groups";
import { loaded, rows, type Item } from "../../state/live";
import { isDeveloper } from "../../state/me";
import { useAction, useQuery } from "../../state/query";
import { openQuestions } from "../../state/questions";
import { cameFrom, route } from "../../state/route";
import { narrow } from "../../state/screen";
import { Costs } from "./Costs";
import { Details } from "./Details";
import { Order } from "./Order";
import { Plan } from "./Plan";
import { Preview } from "./Preview";
import { resumeAsItWas } from "./relaunch";
import { Result } from "./Result";
import { hasScreen } from "./send";
import { Warnings } from "./Warnings";
import { Work } from "./Work";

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
  if (!loaded.value || patient) return <Loading />;
  return (
    <Empty icon="search" title="This session is not here">
      <p>
        It was deleted, has rested for long, or belongs to a project of others.{" "}
        <code>stratavore sessions --state found</code> lists old ones.
      </p>
      <a class="button" href="#/sessions">
        See the sessions
      </a>
    </Empty>
  );
}

function Known({ row }: { row: Item }) {
  const mayUse = isDeveloper(row.project);
  const query = useQuery("GetSession", row.session && mayUse ? { session: row.id } : undefined, { after: row });
  const session = query.data?.session;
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
  const opensOnText = tabs.includes("conversation") && (prefersText || (session && !hasScreen(session)));
  // Until it is known whether this is a chat, a terminal would take the keyboard from somebody for nothing.
  const isUndecided = row.session && mayUse && !session && !query.failure;
  const tab =
    tabs.find((tab) => tab === route.value.path[2]) ??
    (isUndecided ? undefined : opensOnText ? "conversation" : mayUse ? "terminal" : "details");
  const question = openQuestions.value.find((question) => question.session === row.id);
  // A session that waits for a budget keeps its process for a while, and so its terminal.
  const parked = useQuery("GetRunner", row.state === "parked" ? { runner: row.runner } : undefined, { after: row });
  const isQueued = groupOf(row) === "queued" && !(row.state === "parked" && parked.data?.runner?.host);
  return (
    <div class="view fills one-session">
      <div class="heading">
        <Back />
        <div class="titles">
          <div>
            <h1 class="line">{row.name}</h1>
            <State row={row} />
          </div>
          <p class="line quiet">
            {[row.project, row.host, person(row.created_by)].filter(Boolean).join(" · ")}
            {row.title && (
              <>
                {" "}
                · <bdi>{row.title}</bdi>
              </>
            )}
          </p>
        </div>
        {mayUse && <Actions row={row} />}
      </div>

      {["failed", "lost", "throttled", "parked"].includes(row.state) && !isQueued && (
        <p class={`note ${groupOf(row) === "failed" ? "failed" : "waiting"}`}>
          {row.state === "lost" && !row.detail ? (
            "Its host does not answer. It may still be running there."
          ) : (
            <Prose text={capital(row.detail || row.state)} />
          )}
        </p>
      )}
      <Order row={row} />
      <nav class="tabs" aria-label="Session">
        {tabs.map((name) => (
          <a key={name} href={`#/sessions/${row.id}/${name}`} aria-current={name === tab ? "page" : undefined}>
            {capital(name)}
            {name === "changes" && row.files_changed > 0 && <span class="count">{row.files_changed}</span>}
          </a>
        ))}
      </nav>
      {!row.live && tab !== "attempts" && <Result session={session} />}
      {tab !== "attempts" && <Warnings session={session} />}
      {tab !== "attempts" && <Preview session={session} />}
      <Work row={row} onlyOverlaps={tab === "changes" || tab === "attempts"} />
      {question && <QuestionCard key={question.id} question={question} gone={false} />}
      {!tab && <Loading />}
      {(tab === "terminal" || (tab === "conversation" && row.turns === 0)) && isQueued && (
        <section class="card padded pane" tabIndex={0}>
          <h2>It waits to start</h2>
          <Explanation runner={row.runner} />
        </section>
      )}
      {tab === "terminal" && !isQueued && <Terminal runner={row.runner} live={row.live} />}
      {tab === "conversation" && <Conversation row={row} session={session} />}
      {tab === "changes" && <Changes row={row} session={session} />}
      {tab === "attempts" && <Attempts row={row} />}
      {tab === "costs" && <Costs row={row} query={query} />}
      {tab === "details" && <Details row={row} session={session} />}
    </div>
  );
}

/** On a phone a session hides the navigation, so this leads back to the list that the person works through. */
function Back() {
  const [place = isDeveloper() ? "inbox" : "sessions", project] = cameFrom.value;
  const [path, label] =
    place === "inbox"
      ? [place, "Back to the inbox"]
      : place === "projects" && project
        ? [`projects/${project}`, "Back to the project"]
        : ["sessions", "All sessions"];
  return (
    <a class="button plain" href={`#/${path}`} aria-label={label}>
      <Icon name="back" />
    </a>
  );
}

function Actions({ row }: { row: Item }) {
  const [asking, setAsking] = useState<"stop" | "again" | undefined>(undefined);
  const action = useAction();
  const close = () => setAsking(undefined);
  const stop = () => change("KillRunners", { runners: [row.runner] });
  const again = async () =>
    row.session
      ? resumeAsItWas((await call("GetSession", { session: row.id })).session!)
      : change("RestartRunner", { runner: row.runner });
  const verb = (stops: boolean) => (stops ? "Stop" : row.session ? "Resume" : "Run again");
  const stops = asking === "stop";
  const showsPlan = asking === "again" && row.has_plan;
  return (
    <>
      <button onClick={() => setAsking(row.live ? "stop" : "again")}>{verb(row.live)}</button>
      {showsPlan && <Plan id={row.id} name={row.name} close={close} />}
      {asking && !showsPlan && (
        <Dialog title={`${verb(stops)} ${row.name}?`} onClose={close}>
          <p>
            {stops
              ? `Its program ends now.${row.session ? " Its conversation and files are kept, and you can resume it." : ""}`
              : row.session
                ? `It goes on with its conversation and its files${row.outcome ? ", as a task that ends with its checks" : ""}.`
                : "Its command starts from the beginning."}
          </p>
          <Problem failure={action.failure} />
          <div class="buttons">
            <button onClick={close}>Cancel</button>
            <button
              class={stops ? "danger" : "primary"}
              aria-disabled={action.busy}
              onClick={() => action.run(() => (stops ? stop() : again()).then(close))}
            >
              {verb(stops)}
            </button>
          </div>
        </Dialog>
      )}
    </>
  );
}
