import { timeLimitText } from "../../amounts";
import type { Session } from "../../api/types";
import { dollars, joinCommand, moment, person, revealed } from "../../format";
import { Explanation } from "../../parts/Explanation";
import { Problem, Table } from "../../parts/small";
import type { Item } from "../../state/live";
import { useQuery } from "../../state/query";
import { Assessment } from "./Assessment";
import { checksOf, isOutdated } from "./change";
import { Tests, describeCheck } from "./Tests";

export function Details({ row, session, costLimit }: { row: Item; session?: Session; costLimit?: number | null }) {
  const { data, failure } = useQuery("GetRunner", row.runner ? { runner: row.runner } : undefined, { after: row });
  const spec = session?.spec ?? data?.runner?.spec;
  const repository = spec?.session?.repository;
  const checks = checksOf(session)?.results ?? [];
  const facts = {
    Command: spec && (joinCommand(spec.command) || "the host's shell"),
    Directory: session?.summary?.tree || (repository ? "" : spec?.workdir),
    Repository: repository?.url,
    Branch: session?.change?.branch ?? repository?.branch,
    Base: session?.change?.base?.slice(0, 10),
    Warnings: session?.change?.has_gap ? "unknown for the turns that an earlier release ran" : "",
    Profile: spec?.session?.profile,
    After: session?.after?.join(", "),
    Host: row.host,
    Model: session?.summary?.model,
    "Cost limit": costLimit === null ? "none" : costLimit === undefined ? "" : dollars(costLimit),
    "Time limit": spec && (spec.max_runtime_ms ? `${timeLimitText(spec.max_runtime_ms)} for each run` : "none"),
    Problem: session?.summary?.problem,
    "At its start": session?.summary?.start?.notes.join("; "),
    Id: row.id,
    "In your terminal": `stratavore ${row.live ? "attach" : row.session ? "resume" : "logs"} ${row.name}`,
    "Fetch its work": row.session && `stratavore pull ${row.name}`,
  };
  return (
    <div class="pane stack" tabIndex={0} role="group" aria-label="Details">
      <Tests session={session} />
      {!isOutdated(session) && <Assessment result={session?.result} />}
      <dl class="card padded facts">
        {Object.entries(facts).map(
          ([name, value]) =>
            value && (
              <div>
                <dt class="quiet">{name}</dt>
                <dd>
                  <code>{revealed(value)}</code>
                </dd>
              </div>
            ),
        )}
      </dl>
      {checks.length > 0 && (
        <Table
          label="Checks"
          columns={["Check", "Result"]}
          rows={checks.map((check) => [<code>{revealed(check.name ?? check.command)}</code>, describeCheck(check)])}
        />
      )}
      {row.live && (
        <section class="card padded">
          <h2>Placement</h2>
          <Explanation runner={row.runner} />
        </section>
      )}
      {/* The runner of a session that has rested for long is forgotten. */}
      {failure?.code !== "NOT_FOUND" && <Problem failure={failure} />}
      {data && data.events.length > 0 && (
        <Table
          label="Events"
          columns={["Time", "Event", "By", "Reason"]}
          rows={data.events
            .toReversed()
            .map((event) => [
              <span class="unbroken quiet">{moment(event.time_unix_ms)}</span>,
              <span class="unbroken">{event.type}</span>,
              <span class="unbroken">{event.actor.startsWith("host/") ? event.host : person(event.actor)}</span>,
              event.reason.replace(row.id, "").trim(),
            ])}
        />
      )}
    </div>
  );
}
