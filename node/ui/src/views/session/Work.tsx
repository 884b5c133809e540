// What has become of a session's work: its issue, pull request, checks and overlaps.

import type { Pull } from "../../api/types";
import { count, reference, revealed } from "../../format";
import { Badge, Prose } from "../../parts/small";
import { kindOf, type Tone } from "../../state/groups";
import type { Item } from "../../state/live";
import { isBehind, parentOf } from "../../state/merging";

const TONES: Record<string, Tone> = {
  working: "working",
  running: "working",
  fixing: "working",
  pending: "queued",
  ready: "good",
  merged: "good",
  passed: "good",
  approved: "good",
  stuck: "waiting",
  cancelled: "waiting",
  overdue: "waiting",
  skipped: "waiting",
  unreadable: "waiting",
  changes_requested: "waiting",
  failed: "failed",
  succeeded: "good",
  accepted: "good",
  checks_failed: "failed",
  unstored: "failed",
  needs_answer: "waiting",
  fails_on_base: "waiting",
  outdated: "waiting",
};

export function Mark({ of, state }: { of: string; state?: string }) {
  const words = state === "fails_on_base" ? "fail on the base too" : state?.replace("_", " ");
  return state ? <Badge tone={TONES[state] ?? "resting"}>{`${of} ${words}`.trim()}</Badge> : null;
}

/** Until it is opened, "working" would describe the task, which may only be waiting. */
export const pullState = (pull?: Pull): string | undefined =>
  pull?.state === "working" && !pull.number ? "planned" : pull?.state;

/** Nothing follows the CI of one that has ended, so it would stay pending for good. */
export const ciState = (pull?: Pull): string | undefined =>
  pull?.ci === "pending" && ["merged", "closed"].includes(pull.state) ? undefined : pull?.ci;

const PROOFS: Record<string, [Tone, string]> = {
  needs_review: ["waiting", "needs review"],
  no_checks: ["resting", "no checks"],
  no_changes: ["resting", "no changes"],
};

/** A success is green only if the cluster says that it is proven. */
export function OutcomeMark({ outcome, proof = "" }: { outcome?: string; proof?: string }) {
  if (proof === "checks_fail") return <Badge tone="failed">checks failed</Badge>;
  const doubt = PROOFS[proof];
  if (!doubt) return <Mark of="" state={outcome} />;
  return (
    <>
      {outcome && <Badge tone="resting">{outcome}</Badge>} <Badge tone={doubt[0]}>{doubt[1]}</Badge>
    </>
  );
}

/** The address is what the forge has said. */
export function Link({ url, text }: { url: string; text: string }) {
  if (!/^https?:\/\//i.test(url)) return <span>{text}</span>;
  return (
    <a href={url} target="_blank" rel="noopener noreferrer">
      {text}
    </a>
  );
}

/** For a row of the list, where a pull's state already says that all is well. */
export function WorkMarks({ row }: { row: Item }) {
  const { pull, checks, overlaps, after = [], attempt_of, chosen, edited_tests, warnings = 0 } = row;
  // The badge of its status and the checks say the others.
  const isEvident = pull || row.stage === "needs_you" || row.outcome === "checks_failed";
  const outcome = isEvident ? "" : row.outcome;
  const [parent, lags] = [parentOf(row), isBehind(row)];
  if (!outcome && !pull && !checks && !attempt_of && !lags && overlaps.length + after.length + warnings === 0)
    return null;
  const rivals = overlaps.flatMap(({ session }) => session || []);
  const conflicts = rivals.length < overlaps.length;
  const open = pull && !["merged", "closed"].includes(pull.state) ? pull : undefined;
  return (
    <span class="marks">
      {after.length > 0 && (
        <Badge tone="queued">
          after {after.slice(0, 3).join(", ") + (after.length > 3 ? ` and ${after.length - 3} more` : "")}
        </Badge>
      )}
      {parent && after.length === 0 && (
        <Badge tone="queued">on {parent.pull?.number ? reference(parent.pull) : parent.name}</Badge>
      )}
      {conflicts && <Badge tone="failed">conflicts with {row.target ?? "its target"}</Badge>}
      {rivals.length > 0 && (
        <Badge tone="waiting">
          clashes with {rivals.length > 2 ? count(rivals.length, "task") : rivals.join(", ")}
        </Badge>
      )}
      {lags && !conflicts && <Badge tone="resting">behind {row.target}</Badge>}
      <OutcomeMark outcome={outcome} proof={outcome || row.proof === "needs_review" ? row.proof : ""} />
      {warnings > 0 && <Badge tone="waiting">{count(warnings, "warning")}</Badge>}
      {edited_tests && <Badge tone="waiting">edited tests</Badge>}
      {attempt_of && <Badge tone={chosen ? "good" : "resting"}>{chosen ? "chosen" : "attempt"}</Badge>}
      {pull && (
        <Mark of={pull.number ? reference(pull) : pull.issue ? `issue #${pull.issue}` : "PR"} state={pullState(pull)} />
      )}
      {!(pull && checks === "passed") && kindOf(row) !== "checks_failed" && <Mark of="checks" state={checks} />}
      {open?.ci !== "passed" && <Mark of="CI" state={open?.ci} />}
      <Mark of="" state={open?.review} />
    </span>
  );
}

/** `onlyOverlaps` is for the tabs that show the rest themselves. */
export function Work({ row, onlyOverlaps }: { row: Item; onlyOverlaps: boolean }) {
  const { pull, checks, overlaps } = onlyOverlaps ? { ...row, pull: undefined, checks: "" } : row;
  if (!pull && (!checks || row.outcome === "checks_failed") && overlaps.length === 0) return null;
  return (
    <div class="outcome" tabIndex={0} role="group" aria-label="Its work">
      {(pull || checks) && (
        <p class="marks">
          {pull && pull.issue > 0 && pull.issue !== pull.number && (
            <Link url={pull.issue_url} text={`Issue #${pull.issue}`} />
          )}
          {pull && (
            <Link
              url={pull.url}
              text={
                pull.number
                  ? `Pull request ${reference(pull)}`
                  : pullState(pull) === "planned"
                    ? "Pull request"
                    : "No pull request"
              }
            />
          )}
          <Mark of="" state={pullState(pull)} />
          <Mark of="checks" state={checks} />
          <Mark of="CI" state={ciState(pull)} />
          <Mark of="" state={pull?.review} />
        </p>
      )}
      {pull?.detail && (
        <p class={pull.state === "stuck" ? "note waiting" : "quiet"}>
          <bdi>
            <Prose text={revealed(pull.detail)} />
          </bdi>
        </p>
      )}
      {overlaps.map(({ session, files, more_files }) => (
        <p key={session} class="note waiting">
          Conflicts with {session ? <a href={`#/sessions/${session}`}>{session}</a> : "the base branch"}
          {files.length > 0 && (
            <>
              {" "}
              in <code>{revealed(files.join(", "))}</code>
            </>
          )}
          {more_files > 0 && ` and ${more_files} more`}
        </p>
      ))}
    </div>
  );
}
