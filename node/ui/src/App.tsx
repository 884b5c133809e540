// The frame around every view: navigation, the state of the connection, and who is admitted.

import { useEffect, useErrorBoundary, useLayoutEffect, useRef, useState } from "preact/hooks";
import { Failure, outdated, refusal, request } from "./api/http";
import { capital, sentence, span } from "./format";
import { Keys, showsKeys } from "./keyboard";
import { labelOf, More, Navigation } from "./Navigation";
import { Dialog } from "./parts/Dialog";
import { Icon } from "./parts/Icon";
import { lazy } from "./parts/lazy";
import { Empty, Loading, Problem, Prose } from "./parts/small";
import { inboxCount } from "./state/inbox";
import { forgetKept } from "./state/kept";
import { loaded, rows, staleness } from "./state/live";
import { isDeveloper, me, startFailure } from "./state/me";
import { useAction } from "./state/query";
import { route } from "./state/route";
import { dark, toggleTheme } from "./state/screen";
import { provider, setWaitsForPress, signInAddress } from "./state/signOn";
import { Inbox } from "./views/inbox/Inbox";
import { Sessions } from "./views/Sessions";

const Session = lazy(() => import("./views/session/Session").then((module) => module.Session));
const Start = lazy(() => import("./views/start/Start").then((module) => module.Start));
const Settings = lazy(() => import("./views/settings/Settings").then((module) => module.Settings));
const Login = lazy(() => import("./views/settings/Login").then((module) => module.Login));
const Audit = lazy(() => import("./views/Audit").then((module) => module.Audit));
const Budgets = lazy(() => import("./views/Budgets").then((module) => module.Budgets));
const Outcomes = lazy(() => import("./views/Outcomes").then((module) => module.Outcomes));
const Projects = lazy(() => import("./views/projects/Projects").then((module) => module.Projects));
const Previews = lazy(() => import("./views/Previews").then((module) => module.Previews));
const Cluster = lazy(() => import("./views/Cluster").then((module) => module.Cluster));
const Queue = lazy(() => import("./views/Queue").then((module) => module.Queue));
const Hosts = lazy(() => import("./views/Hosts").then((module) => module.Hosts));
const People = lazy(() => import("./views/People").then((module) => module.People));

const VIEWS = new Map(
  Object.entries({
    sessions: Sessions,
    inbox: Inbox,
    projects: Projects,
    more: More,
    hosts: Hosts,
    queue: Queue,
    previews: Previews,
    budgets: Budgets,
    outcomes: Outcomes,
    cluster: Cluster,
    audit: Audit,
    new: Start,
    people: People,
    settings: Settings,
    login: Login,
  }),
);

export function App() {
  // Nothing needs a viewer.
  const [place = isDeveloper() ? "inbox" : "sessions", id] = route.value.path;
  const session = place === "sessions" ? id : undefined;
  const main = useRef<HTMLElement>(null);
  // As after a page load, Tab and screen readers go on from the new content.
  useLayoutEffect(() => {
    if (!main.current?.contains(document.activeElement)) main.current?.focus();
  }, [place, id]);
  if (refusal.value || !me.value) return <Gate />;
  return (
    <div class={`frame ${session ? "in-session" : ""}`}>
      <Title place={place} session={session} />
      <header class="brand">
        <a href="#/">
          <img src="icon.svg" alt="" width="24" height="24" />
          <span>Stratavore</span>
        </a>
      </header>
      <Navigation place={place} />
      <Account />
      <main ref={main} tabIndex={0}>
        <Notices />
        <View key={`${place}/${session}`} place={place} session={session} />
      </main>
      {showsKeys.value && <Keys />}
    </div>
  );
}

function View({ place, session }: { place: string; session?: string }) {
  const [error] = useErrorBoundary((error) => console.error(error));
  if (error) return <Problem failure={Failure.of(error)} />;
  if (session) return <Session id={session} />;
  const Known = VIEWS.get(place);
  return Known ? (
    <Known />
  ) : (
    <Empty icon="search" title="There is no such page">
      <a class="button" href="#/sessions">
        See the tasks
      </a>
    </Empty>
  );
}

function Title({ place, session }: { place: string; session?: string }) {
  const waiting = inboxCount.value;
  const name = (session && rows.value.get(session)?.name) || labelOf(place);
  useEffect(() => void (document.title = `${waiting ? `(${waiting}) ` : ""}${name} · Stratavore`), [waiting, name]);
  return null;
}

function Account() {
  const [leaving, setLeaving] = useState(false);
  const action = useAction();
  const stale = staleness.value;
  const leave = () =>
    action.run(() =>
      request("logout", {})
        .then(forgetKept)
        .then(() => setWaitsForPress(true))
        .then(() => location.reload()),
    );
  return (
    <footer class="account">
      <span class={`connection ${stale ? "failed" : loaded.value ? "good" : "resting"}`}>
        <span>{stale ? stale.what : loaded.value ? "Live" : "Connecting"}</span>
      </span>
      <span class="name">{me.value?.name}</span>
      <a class="button plain wide-only" href="#/settings" title="Settings" aria-label="Settings">
        <Icon name="settings" />
      </a>
      <button class="plain wide-only" title="Keyboard" aria-label="Keyboard" onClick={() => (showsKeys.value = true)}>
        <Icon name="keys" />
      </button>
      <button
        class="plain"
        title="Dark colours"
        aria-label="Dark colours"
        aria-pressed={dark.value}
        onClick={toggleTheme}
      >
        <Icon name="theme" />
      </button>
      <button class="plain" title="Sign out" aria-label="Sign out" onClick={() => setLeaving(true)}>
        <Icon name="leave" />
      </button>
      {leaving && (
        <Dialog title="Sign out?" onClose={() => setLeaving(false)}>
          <p>
            Sessions go on.{" "}
            {provider.value ? (
              "This browser stays signed in at the provider."
            ) : (
              <>
                This browser needs a new link from <code>stratavore ui</code> to come back.
              </>
            )}{" "}
            It forgets the messages and comments that you have not sent.
          </p>
          <Problem failure={action.failure} />
          <div class="buttons">
            <button onClick={() => setLeaving(false)}>Cancel</button>
            <button class="primary" onClick={leave}>
              Sign out
            </button>
          </div>
        </Dialog>
      )}
    </footer>
  );
}

function Notices() {
  const stale = staleness.value;
  return (
    <>
      {stale && (
        <p class="banner failed">
          <strong role="alert">{stale.what}.</strong> {loaded.value && `What you see is ${span(stale.ms)} old. `}The
          page keeps trying. {stale.why && <Prose text={`${capital(stale.why.message)}: ${stale.why.next}.`} />}
        </p>
      )}
      {outdated.value && (
        <p class="banner working" role="status">
          The cluster has another version of this page.{" "}
          <button class="link" onClick={() => location.reload()}>
            Reload
          </button>
        </p>
      )}
    </>
  );
}

function Gate() {
  if (!refusal.value && !startFailure.value)
    return (
      <main>
        <Loading />
      </main>
    );
  return (
    <main class="gate">
      {/* A removed user gets no files. */}
      <img src="icon.svg" alt="" width="44" height="44" onError={(event) => event.currentTarget.remove()} />
      <h1>{refusal.value ? "This browser is not signed in" : "Waiting for the cluster"}</h1>
      {refusal.value && provider.value ? (
        <>
          <p class="quiet">If you have lost access, signing in tells you why.</p>
          <a class="button primary" href={signInAddress()}>
            Sign in with {new URL(provider.value.issuer).host}
          </a>
        </>
      ) : refusal.value ? (
        <>
          <p class="quiet">{sentence(refusal.value.message)}</p>
          <p>
            On a computer, run <code>stratavore ui</code>.
          </p>
          <p>
            For a telephone, run <code>stratavore ui --phone</code> and scan the code.
          </p>
        </>
      ) : (
        <Problem failure={startFailure.value} />
      )}
    </main>
  );
}
