import { change } from "../../api/http";
import type { Schedule } from "../../api/types";
import { count, joinCommand, person, revealed } from "../../format";
import { Paged } from "../../parts/Paged";
import { Loaded, Prose, Section } from "../../parts/small";
import { isDeveloper } from "../../state/me";
import { useQuery } from "../../state/query";
import { Remove } from "../settings/Remove";

const dates = new Intl.DateTimeFormat(undefined, { dateStyle: "medium", timeStyle: "short" });

export function Schedules({ project }: { project: string }) {
  const query = useQuery("ListSchedules", { project }, { topics: ["schedule"], every: 30_000 });
  return (
    <Section title="Schedules" total={query.data?.schedules.length}>
      <Loaded query={query}>
        {({ schedules }) =>
          schedules.length === 0 ? (
            <p class="quiet">
              Nothing is scheduled. <code>stratavore launch --cron</code> repeats a task.
            </p>
          ) : (
            <Paged items={schedules} first={8}>
              {(shown) => (
                <ul class="card entries">
                  {shown.map((it) => (
                    <Entry key={it.id} schedule={it} onChange={query.refresh} />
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

function Entry({ schedule, onChange }: { schedule: Schedule; onChange(): void }) {
  const { id, cron, next_at_unix_ms: next, skipped } = schedule;
  const command = revealed(joinCommand(schedule.command)) || "the project's command";
  const facts = [
    next ? `next on ${dates.format(next)}, your time` : "never again",
    schedule.tasks > 1 ? count(schedule.tasks, "task") : schedule.count > 1 && count(schedule.count, "runner"),
    `by ${person(schedule.created_by)}`,
  ];
  return (
    <li>
      <div>
        <code class="line" title={command}>
          {command}
        </code>
        <p class="quiet about">
          {cron ? (
            <>
              <code>{cron}</code> {schedule.time_zone}
            </>
          ) : (
            "Once"
          )}{" "}
          · {facts.filter(Boolean).join(" · ")}
        </p>
        {skipped && (
          <p class="note waiting">
            It launched nothing the last time: <Prose text={skipped} />
          </p>
        )}
      </div>
      {isDeveloper(schedule.project) && (
        <Remove
          what={`schedule ${id}`}
          effect="It launches nothing more. What it has started goes on."
          remove={() => change("RemoveSchedule", { schedule: id }).then(onChange)}
        />
      )}
    </li>
  );
}
