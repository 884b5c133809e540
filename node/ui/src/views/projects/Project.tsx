// One project. Each part reads for itself, so that one that fails or is forbidden says so and leaves the others.

import type { ComponentChildren } from "preact";
import type { Project } from "../../api/types";
import { dollars, number, sentence } from "../../format";
import { Icon } from "../../parts/Icon";
import { Figures, Loaded, NeedsDeveloper, NewSession, Section } from "../../parts/small";
import { isDeveloper } from "../../state/me";
import { useQuery } from "../../state/query";
import { Quotas } from "../farm/quotas";
import { Destinations } from "./Destinations";
import { Environment } from "./Environment";
import { Manage } from "./Manage";
import { Pulls } from "./Pulls";
import { Schedules } from "./Schedules";
import { Setup } from "./Setup";

export const sourceOf = ({ repository, path }: Project): string =>
  repository ? [repository.url, repository.branch].filter(Boolean).join(" · ") : path;

export function ProjectView({ name, children }: { name: string; children: ComponentChildren }) {
  const query = useQuery("ListProjects", { name }, { topics: ["project", "question"], every: 30_000 });
  const project = query.data?.projects.find((project) => project.name === name);
  return (
    <div class="view one-project">
      <div class="heading">
        <a class="button plain" href="#/projects" aria-label="All projects">
          <Icon name="back" />
        </a>
        <h1>{name}</h1>
        {project && <NewSession project={name} />}
      </div>
      <Loaded query={query}>
        {() =>
          project ? (
            <>
              <p class="quiet">
                <bdi>{[project.description, sourceOf(project)].filter(Boolean).join(" · ")}</bdi>
              </p>
              <Manage project={project} onChange={query.refresh} />
              {children}
              <Pulls project={name} hasRepository={Boolean(project.repository)} />
              <Outcomes project={name} />
              <Schedules project={name} />
              <Setup project={name} />
              <Quotas project={name} />
              <Environment project={project} />
              <Destinations project={project} onChange={query.refresh} />
            </>
          ) : (
            <p class="note waiting">There is no such project, or you have no role in it.</p>
          )
        }
      </Loaded>
    </div>
  );
}

function Outcomes({ project }: { project: string }) {
  const mayRead = isDeveloper(project);
  const query = useQuery("GetOutcomes", mayRead ? { project, by: ["project"] } : undefined, {
    topics: ["pull"],
    every: 30_000,
  });
  const line = query.data?.lines[0];
  return (
    <Section title="Outcomes" action={line && <a href={`#/outcomes?project=${project}&by=week`}>By week</a>}>
      {mayRead ? (
        <Loaded query={query}>
          {({ notes }) => (
            <>
              {line ? (
                <Figures
                  figures={[
                    ["Begun", number(line.begun)],
                    ["Opened", number(line.opened)],
                    ["Merged", number(line.merged)],
                    ["Closed", number(line.closed)],
                    ["Cost", dollars(line.micro_usd)],
                    ["Per merge", line.micro_usd_per_merged === undefined ? "–" : dollars(line.micro_usd_per_merged)],
                  ]}
                />
              ) : (
                <p class="quiet">No work for a pull request has begun.</p>
              )}
              {notes.map((note) => (
                <p class="note">{sentence(note)}</p>
              ))}
            </>
          )}
        </Loaded>
      ) : (
        <NeedsDeveloper what="Outcomes" />
      )}
    </Section>
  );
}
