// The tests of a task's last checks.

import { useState } from "preact/hooks";
import type { CheckReport, CheckResult, Session, TestResult } from "../../api/types";
import { count, number, revealed, sentence } from "../../format";
import { Badge, Problem, Prose } from "../../parts/small";
import { useQuery } from "../../state/query";
import { checksOf } from "./change";

const VERDICTS: Record<string, [string, "failed" | "waiting" | "good" | "resting"]> = {
  regression: ["regression", "failed"],
  failing: ["fails", "failed"],
  already_failing: ["already fails", "waiting"],
  known_failure: ["known failure", "waiting"],
  flaky: ["flaky", "waiting"],
  no_longer_run: ["no longer runs", "waiting"],
  fixed: ["fixed", "good"],
  new_notices: ["new, fails without the change", "good"],
  new_passes_either_way: ["new, passes either way", "resting"],
  new: ["new", "good"],
};

export function describeCheck({ failure, fails_on_base, is_explained }: CheckResult): string {
  if (!fails_on_base) return failure || "passed";
  return `${failure}, also without these changes; ${is_explained ? "no new failures" : "new failures cannot be ruled out"}`;
}

export function KnownFailures({ checks }: { checks?: CheckReport }) {
  const known = (checks?.tests ?? []).reduce((sum, { verdicts }) => sum + Number(verdicts.known_failure ?? 0), 0);
  return known > 0 ? <Badge tone="waiting">{count(known, "known failure")}</Badge> : null;
}

export function TestSummaries({ checks }: { checks?: CheckReport }) {
  const { tests = [], skipped = [], unchecked = [], waived = [], more_unchecked, coverage, last_lines } = checks ?? {};
  const marked = coverage?.untested.reduce((sum, { first, last }) => sum + last - first + 1, 0) ?? 0;
  return (
    <>
      {last_lines && <pre class="last-lines">{revealed(last_lines)}</pre>}
      {tests.map(({ check, text }) => (
        <p>
          {tests.length > 1 && (
            <>
              <code>{revealed(check)}</code>:{" "}
            </>
          )}
          <Prose text={revealed(text)} />
        </p>
      ))}
      {coverage && (
        <p>
          <Prose text={sentence(revealed(coverage.text))} />
          {marked < coverage.untested_lines && ` The diff marks only the first ${number(marked)}.`}
        </p>
      )}
      {skipped.map((check) => (
        <p class="quiet">
          <code>{revealed(check)}</code> was skipped, because none of its paths changed.
        </p>
      ))}
      {waived.length > 0 && (
        <p class="quiet">
          Waived, and not run: <code>{revealed(waived.join("; "))}</code>
        </p>
      )}
      {unchecked.length > 0 && (
        <p>
          No check covers the changes to <code>{revealed(unchecked.join(", "))}</code>
          {more_unchecked ? ` and ${more_unchecked} more` : ""}.
        </p>
      )}
    </>
  );
}

function Test({ name, verdict = "", message }: TestResult) {
  const [words, tone] = VERDICTS[verdict] ?? [verdict, "resting"];
  const head = (
    <>
      <Badge tone={tone}>{words}</Badge> <code>{revealed(name)}</code>
    </>
  );
  return message ? (
    <details>
      <summary>{head}</summary>
      <pre>{revealed(message)}</pre>
    </details>
  ) : (
    <p>{head}</p>
  );
}

/** The tests that have a verdict, after the first `skip`. */
function TestList({ session, skip }: { session: string; skip: number }) {
  const { data, failure } = useQuery("ListTests", { session, skip });
  const [showsMore, setShowsMore] = useState(false);
  if (!data) return <Problem failure={failure} />;
  const next = skip + data.tests.length;
  const isCut = Boolean(data.tests.at(-1)?.verdict);
  return (
    <>
      {data.tests.map((test) => test.verdict && <Test {...test} />)}
      {isCut &&
        next < data.total &&
        (showsMore ? (
          <TestList session={session} skip={next} />
        ) : (
          <button onClick={() => setShowsMore(true)}>Show more</button>
        ))}
      {isCut && next >= data.total && data.omitted > 0 && (
        <p class="quiet">{number(data.omitted)} more were not stored.</p>
      )}
    </>
  );
}

export function Tests({ session }: { session?: Session }) {
  const checks = checksOf(session);
  const hasLists = [checks?.tests, checks?.skipped, checks?.waived].some((list) => list?.length);
  if (!checks || !(hasLists || checks.coverage || checks.last_lines)) return null;
  return (
    <section class="card padded assessment">
      <h2>Tests</h2>
      <TestSummaries checks={checks} />
      {session?.summary?.closed && <TestList key={session.runner} session={session.id} skip={0} />}
    </section>
  );
}
