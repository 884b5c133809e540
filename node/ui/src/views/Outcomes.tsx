// What has become of the work for pull requests, and what it has cost.

import type { ComponentChildren } from "preact";
import type { OutcomeLine } from "../api/types";
import { capital, dollars, number, revealed, span } from "../format";
import { Choice, Empty, Heading, Loaded, Table } from "../parts/small";
import { useQuery } from "../state/query";
import { parameter } from "../state/route";

const WHEN = { every: 10_000 };
const FIGURES = [
  "Begun",
  "Opened",
  "Merged",
  "Unedited",
  "Closed",
  "To ready",
  "To review",
  "Cost",
  "Per merge",
  "Stuck",
];

export function Outcomes() {
  const by = parameter("by") || "project";
  const weeks = Number(parameter("weeks")) || 0;
  const query = useQuery("GetOutcomes", { by: [by], project: parameter("project"), weeks }, WHEN);
  const projects = useQuery("GetOutcomes", { by: ["project"] }, WHEN).data?.lines.map(({ group }) => group[0]!) ?? [];
  return (
    <div class="view">
      <Heading title="Outcomes">
        <Choice
          name="project"
          label="Project"
          options={[["", "All projects"], ...projects.map((name) => [name, name] as const)]}
        />
        <Choice
          name="by"
          label="One line for each"
          options={[["", "By project"], ...["profile", "model", "week"].map((name) => [name, `By ${name}`] as const)]}
        />
        <Choice
          name="weeks"
          label="Span"
          options={[
            ["", "All weeks"],
            ["1", "This week"],
            ["4", "4 weeks"],
            ["12", "12 weeks"],
          ]}
        />
      </Heading>
      <Loaded query={query}>
        {({ lines, notes }) =>
          lines.length === 0 ? (
            <Empty icon="outcomes" title="No work for a pull request has begun" />
          ) : (
            <>
              <div class="outcomes" role="region" aria-label="Table of outcomes" tabIndex={0}>
                <Table label="Outcomes" columns={[capital(by), ...FIGURES]} rows={lines.map(cells)} numbersFrom={1} />
              </div>
              {notes.map((note) => (
                <p class="note">{capital(note)}.</p>
              ))}
              <p class="quiet">
                Work counts in the week in which it began. Unedited means merged without a person's commit. Times are
                medians. The cost per merge includes the work that has failed or is still open. A model without a price
                counts at the highest listed prices.
              </p>
            </>
          )
        }
      </Loaded>
    </div>
  );
}

function figure(value: string, ...details: string[]): ComponentChildren {
  return (
    <div>
      {value}
      {details.map((detail) => (
        <div class="quiet unbroken">{detail}</div>
      ))}
    </div>
  );
}

function cells(line: OutcomeLine): ComponentChildren[] {
  const share = (count: number, of: number, ...more: string[]) =>
    of ? figure(number(count), `${Math.round((100 * count) / of)}% of ${number(of)}`, ...more) : "–";
  const median = (ms: number | undefined, of: number, ...more: string[]) =>
    ms === undefined ? figure("–", ...more) : figure(span(ms), `of ${number(of)}`, ...more);
  return [
    revealed(line.group[0] || "none"),
    number(line.begun),
    share(line.opened, line.begun),
    share(line.merged, line.opened),
    share(line.merged_unedited, line.merged),
    share(line.closed, line.opened),
    median(line.time_to_ready_ms, line.ready),
    median(line.review_wait_ms, line.reviewed, ...(line.unreviewed ? [`${number(line.unreviewed)} waiting`] : [])),
    dollars(line.micro_usd),
    line.micro_usd_per_merged === undefined ? "–" : dollars(line.micro_usd_per_merged),
    share(
      line.stuck,
      line.begun,
      ...line.stuck_causes.map(({ cause, count }) => `${cause.replace("_", " ")} ${number(count)}`),
    ),
  ];
}
