// Reviews and failures, each with what has happened and its next step.

import { useState } from "preact/hooks";
import { capital, count, person, reference, revealed } from "../../format";
import { Icon } from "../../parts/Icon";
import { lazy } from "../../parts/lazy";
import { Paged } from "../../parts/Paged";
import { Age, Prose } from "../../parts/small";
import { isOld, setDismissed } from "../../state/inbox";
import { me } from "../../state/me";
import { hasSucceeded, type Need } from "../../state/needs";
import { plain } from "../../text/plain";
import { Link, Mark, WorkMarks } from "../session/Work";

const Continue = lazy(() => import("./Continue").then((module) => module.Continue));

/** Few enough that the failures are not far below the reviews. */
const FIRST = 8;

interface Advice {
  what: string;
  step: string;
  /** Without one, the step is a message that continues the task. */
  href?: string;
}

function adviceFor({ kind, row, attempts = [] }: Need): Advice {
  const tab = (name: string) => `#/sessions/${row.id}/${name}`;
  const what = row.reason || row.detail;
  switch (kind) {
    case "changes":
    case "pull":
      return { what: plain(row.detail), step: "Review", href: tab("changes") };
    case "choice": {
      const what = `${attempts.filter(hasSucceeded).length} of ${count(attempts.length, "attempt")} succeeded, and none is chosen.`;
      return { what, step: "Choose", href: tab("attempts") };
    }
    case "attempts":
      return { what: "No attempt has succeeded.", step: "Compare", href: tab("attempts") };
    case "stuck":
      return { what: row.pull!.detail, step: "Reply", href: tab("conversation") };
    case "answer":
      return { what: plain(what), step: row.has_plan ? "Review plan" : "Answer" };
    case "update":
      return { what, step: "Update", href: tab("changes") };
    case "budget":
      return { what, step: "See budgets", href: "#/budgets" };
    case "lost": {
      const href = `#/hosts?q=${encodeURIComponent(row.host)}`;
      return { what: "Its host does not answer. It may still be running there.", step: "See host", href };
    }
    case "unfinished":
      return { what, step: row.outcome === "checks_failed" ? "Fix" : "Continue" };
    case "failed":
      return { what, step: "See output", href: tab("terminal") };
  }
}

export function NeedList({ needs, isAside }: { needs: Need[]; isAside?: boolean }) {
  // Kept here, because newer items can push its own out of sight while the person writes.
  const [continued, setContinued] = useState<Need>();
  return (
    <>
      <Paged items={needs} first={FIRST}>
        {(shown) => (
          <ul class="card entries">
            {shown.map((need) => (
              <Entry key={need.id} need={need} isAside={isAside} onContinue={() => setContinued(need)} />
            ))}
          </ul>
        )}
      </Paged>
      {continued && <Continue row={continued.row} close={() => setContinued(undefined)} />}
    </>
  );
}

function Entry({ need, isAside, onContinue }: { need: Need; isAside?: boolean; onContinue(): void }) {
  const { row, attempts } = need;
  const { what, step, href } = adviceFor(need);
  const name = attempts ? row.attempt_of : row.name;
  const owner = person(row.created_by);
  const files = !attempts && row.files_changed > 0 && count(row.files_changed, "file");
  const hasFailed = row.outcome === "failed" || need.kind === "failed";
  return (
    <li>
      <div>
        <p class="chips">
          <a class="name" href={attempts ? href : `#/sessions/${row.id}`}>
            {name}
          </a>
          {!attempts && hasFailed && <Mark of="" state="failed" />}
          {!attempts && <WorkMarks row={row} />}
        </p>
        <bdi class="line quiet">{row.pull?.title || plain(row.task_title ?? row.title)}</bdi>
        {what && (
          <p>
            <bdi>
              <Prose text={capital(revealed(what))} />
            </bdi>
          </p>
        )}
        <p class="quiet about">
          {[row.project, owner !== me.value?.name && owner, files].filter(Boolean).join(" · ")} ·{" "}
          <Age at={row.active_at_unix_ms} ago />
          {row.pull?.url && (
            <>
              {" "}
              · <Link url={row.pull.url} text={`${reference(row.pull)} on the forge`} />
            </>
          )}
        </p>
      </div>
      <div class="buttons">
        {href ? (
          <a class="button" href={href}>
            {step}
          </a>
        ) : (
          <button onClick={onContinue}>{step}</button>
        )}
        {!isOld(need) && (
          <button
            class="plain"
            title={isAside ? "Restore" : "Dismiss until it changes"}
            aria-label={`${isAside ? "Restore" : "Dismiss"} ${name}`}
            // The second half of a double click would hit the item that has moved up.
            onClick={(event) => event.detail < 2 && setDismissed([need], !isAside)}
          >
            <Icon name={isAside ? "rewind" : "cross"} />
          </button>
        )}
      </div>
    </li>
  );
}
