// Reviews and failures, each with what has happened and its next step.

import { useState } from "preact/hooks";
import { capital, count, person, reference, revealed } from "../../format";
import { Icon } from "../../parts/Icon";
import { lazy } from "../../parts/lazy";
import { Paged } from "../../parts/Paged";
import { Age, Prose } from "../../parts/small";
import { reasonOf, StatusBadge, summaryOf } from "../../parts/Status";
import { kindOf } from "../../state/groups";
import { isOld, setDismissed } from "../../state/inbox";
import type { Item } from "../../state/live";
import { me } from "../../state/me";
import { plain } from "../../text/plain";
import { Link, WorkMarks } from "../session/Work";

const Continue = lazy(() => import("./Continue").then((module) => module.Continue));

/** Few enough that the failures are not far below the reviews. */
const FIRST = 8;

interface Step {
  label: string;
  /** Without one, the step is a message that continues the task. */
  href?: string;
}

/** The button for the first action that the node advises. */
function stepOf(row: Item): Step {
  const tab = (name: string) => `#/sessions/${row.id}/${name}`;
  if (kindOf(row) === "choice") return { label: "Choose", href: tab("attempts") };
  // The review has the buttons for the advised actions.
  if (row.stage !== "needs_you") return { label: "Review", href: tab("changes") };
  if (kindOf(row) === "pull_stuck") return { label: "Reply", href: tab("conversation") };
  switch (row.next) {
    case "read_plan":
      return { label: "Review plan" };
    case "answer":
      return { label: "Answer" };
    case "continue":
    case "fresh":
    case "other_model":
    case "rerun":
      return { label: kindOf(row) === "checks_failed" ? "Fix" : "Continue" };
    case "attempts":
      return { label: "Compare", href: tab("attempts") };
    case "update":
      return { label: "Update", href: tab("changes") };
    case "budgets":
      return { label: "See budgets", href: "#/budgets" };
    case "hosts":
      return { label: "See host", href: `#/hosts?q=${encodeURIComponent(row.host)}` };
    case "logs":
    case "allow":
      return { label: "See output", href: tab("terminal") };
    default:
      return { label: "Open", href: `#/sessions/${row.id}` };
  }
}

export function NeedList({ needs, isAside }: { needs: Item[]; isAside?: boolean }) {
  // Kept here, because newer items can push its own out of sight while the person writes.
  const [continued, setContinued] = useState<Item>();
  return (
    <>
      <Paged items={needs} first={FIRST}>
        {(shown) => (
          <ul class="card entries">
            {shown.map((need) => (
              <Entry key={need.id} row={need} isAside={isAside} onContinue={() => setContinued(need)} />
            ))}
          </ul>
        )}
      </Paged>
      {continued && <Continue row={continued} close={() => setContinued(undefined)} />}
    </>
  );
}

function Entry({ row, isAside, onContinue }: { row: Item; isAside?: boolean; onContinue(): void }) {
  const { label, href } = stepOf(row);
  // An agent's own words are Markdown, and the node's have commands between backticks.
  const what = (kindOf(row) !== "needs_answer" && reasonOf(row)) || summaryOf(row);
  // One attempt stands for all.
  const attempts = ["choice", "attempts_failed"].includes(kindOf(row));
  const name = attempts ? row.attempt_of : row.name;
  const owner = person(row.created_by);
  const files = !attempts && row.files_changed > 0 && count(row.files_changed, "file");
  return (
    <li>
      <div>
        <p class="chips">
          <a class="name" href={attempts ? href : `#/sessions/${row.id}`}>
            {name}
          </a>
          {row.stage === "needs_you" && <StatusBadge row={row} />}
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
            {label}
          </a>
        ) : (
          <button onClick={onContinue}>{label}</button>
        )}
        {!isOld(row) && (
          <button
            class="plain"
            title={isAside ? "Restore" : "Dismiss until it changes"}
            aria-label={`${isAside ? "Restore" : "Dismiss"} ${name}`}
            // The second half of a double click would hit the item that has moved up.
            onClick={(event) => event.detail < 2 && setDismissed([row], !isAside)}
          >
            <Icon name={isAside ? "rewind" : "cross"} />
          </button>
        )}
      </div>
    </li>
  );
}
