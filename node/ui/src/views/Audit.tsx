import { useState } from "preact/hooks";
import type { EventId } from "../api/types";
import { moment, person, revealed, sentence } from "../format";
import { Badge, Choice, Empty, Filter, Heading, Loaded, Prose, Table } from "../parts/small";
import { me } from "../state/me";
import { useQuery } from "../state/query";
import { parameter } from "../state/route";

const PAGE = 50;

export function Audit() {
  const projects = useQuery("ListProjects", {}, { topics: ["project"] }).data?.projects.map(({ name }) => name) ?? [];
  // A search covers one project or all, so who may not see all begins with their first.
  const own = me.value?.roles.global ? "" : (Object.keys(me.value?.roles.projects ?? {})[0] ?? "");
  const name = parameter("q").trim();
  const filter = { project: parameter("project") || own, actor: !name || name.includes("/") ? name : `user/${name}` };
  return (
    <div class="view">
      <Heading title="Audit">
        <Filter label="A person's name" />
        <Choice
          name="project"
          label="Project"
          options={[
            ["", own || "All projects"],
            ...projects.filter((name) => name !== own).map((name) => [name, name] as const),
          ]}
        />
      </Heading>
      <Entries key={JSON.stringify(filter)} filter={filter} />
    </div>
  );
}

function Entries({ filter }: { filter: object }) {
  const [trail, setTrail] = useState<EventId[]>([]);
  const before = trail.at(-1);
  const query = useQuery(
    "ListAudit",
    { ...filter, last: true, page_size: PAGE, before },
    { every: before ? undefined : 3000 },
  );
  return (
    <Loaded query={query}>
      {({ entries, previous, note }) => (
        <>
          {note && (
            <p class="note">
              <Prose text={sentence(note)} />
            </p>
          )}
          {entries.length === 0 ? (
            <Empty icon="audit" title="No entries">
              <p>Whatever a person asks of the cluster is listed here, refused requests too.</p>
            </Empty>
          ) : (
            <Table
              label="Audit log"
              columns={["Time", "Who", "Request", "Project", "Arguments"]}
              rows={entries.toReversed().map((entry) => [
                <span class="unbroken quiet">{moment(entry.time_unix_ms)}</span>,
                <span class="unbroken">{person(entry.actor)}</span>,
                <span class="unbroken">
                  {entry.verb} {entry.outcome !== "done" && <Badge tone="failed">{entry.outcome}</Badge>}
                </span>,
                entry.project && <span class="unbroken">{entry.project}</span>,
                entry.arguments && <code class="quiet">{revealed(entry.arguments)}</code>,
              ])}
            />
          )}
          <div class="buttons">
            {before && <button onClick={() => setTrail(trail.slice(0, -1))}>Newer</button>}
            {previous && <button onClick={() => setTrail([...trail, previous])}>Older</button>}
          </div>
        </>
      )}
    </Loaded>
  );
}
