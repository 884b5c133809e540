// A task's evidence and its second opinion.

import type { Conclusion, Evidence, Opinion, TaskResult } from "../../api/types";
import { count, revealed, sentence } from "../../format";
import { Badge, Prose } from "../../parts/small";

function conclusions({ change, new_tests, old_tests }: Evidence): [string, Conclusion][] {
  return [
    ["passes from scratch", change!],
    ["tests notice it", new_tests!],
    ["old tests pass", old_tests!],
  ];
}

function Answer({ label, holds }: { label: string; holds?: boolean }) {
  if (holds === undefined) return <Badge tone="resting">{label}: cannot tell</Badge>;
  return <Badge tone={holds ? "good" : "waiting"}>{`${label}: ${holds ? "yes" : "no"}`}</Badge>;
}

export function EvidenceMarks({ evidence }: { evidence?: Evidence }) {
  return (
    <>
      {evidence &&
        conclusions(evidence).map(([label, { holds }]) => (
          <>
            <Answer label={label} holds={holds} />{" "}
          </>
        ))}
    </>
  );
}

/** For the line of the result. Without checks, that says already that none have run. */
export function AssessmentMarks({ result, session }: { result: TaskResult; session: string }) {
  const evidence = result.checks && result.report?.assessment?.evidence;
  const opinion = result.report?.assessment?.opinion;
  if (!evidence && !opinion) return null;
  return (
    <>
      <EvidenceMarks evidence={evidence} />
      {opinion && (
        <Badge tone={opinion.findings.length > 0 ? "waiting" : "resting"}>
          {opinion.problem ? "no second opinion" : `reviewer: ${count(opinion.findings.length, "finding")}`}
        </Badge>
      )}
      <a href={`#/sessions/${session}/details`}>Read why</a>
    </>
  );
}

export function Assessment({ result }: { result?: TaskResult }) {
  const { evidence, opinion, commit } = result?.report?.assessment ?? {};
  return (
    <>
      {evidence && result?.checks && (
        <section class="card padded assessment">
          <h2>Evidence{commit && ` for ${commit.slice(0, 10)}`}</h2>
          {conclusions(evidence).map(([label, { holds, text, output }]) => (
            <div>
              <Answer label={label} holds={holds} />{" "}
              <Prose text={sentence(revealed(text.replace(/^cannot tell: /, "")))} />
              {output && (
                <details>
                  <summary class="quiet">The end of the output</summary>
                  <pre>{revealed(output)}</pre>
                </details>
              )}
            </div>
          ))}
          <p class="quiet">This says what the checks did, and not that the change is correct.</p>
        </section>
      )}
      {opinion && <SecondOpinion {...opinion} />}
    </>
  );
}

function SecondOpinion({ profile, findings, problem, rounds }: Opinion) {
  const texts = problem ? [sentence(`There is none: ${problem}`)] : findings.length > 0 ? findings : ["No findings."];
  return (
    <section class="card padded assessment">
      <h2>Second opinion</h2>
      {texts.map((text) => (
        <p>
          <Prose text={revealed(text)} />
        </p>
      ))}
      <p class="quiet">
        The reviewer is a model, with the profile <code>{profile}</code>, and blocks nothing.
        {rounds > 0 && ` Findings were sent to the author ${rounds === 1 ? "once" : "twice"}.`}
      </p>
    </section>
  );
}
