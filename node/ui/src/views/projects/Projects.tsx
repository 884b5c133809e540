// The list of projects, or with a name in the address that one project.

import { computed } from "@preact/signals";
import { count } from "../../format";
import { Paged } from "../../parts/Paged";
import { Badge, Empty, Filter, Heading, Loaded, NewSession } from "../../parts/small";
import { Counts } from "../../parts/Status";
import { byGroup, counted } from "../../state/groups";
import { loaded, type Item } from "../../state/live";
import { me } from "../../state/me";
import { useQuery } from "../../state/query";
import { parameter, route } from "../../state/route";
import { NewProject } from "./create";
import { Keys } from "./Keys";
import { ProjectView, sourceOf } from "./Project";
import "../../style/projects.css";

const byProject = computed(() => {
  const tasks = new Map<string, Item[]>();
  for (const row of counted.value) {
    if (!tasks.has(row.project)) tasks.set(row.project, []);
    tasks.get(row.project)!.push(row);
  }
  return tasks;
});

export function Projects() {
  const [, name, part] = route.value.path;
  if (name && part === "keys") return <Keys key={name} project={name} />;
  return name ? (
    <ProjectView key={name} name={name}>
      <Activity project={name} />
    </ProjectView>
  ) : (
    <List />
  );
}

function List() {
  const query = useQuery("ListProjects", {}, { topics: ["project"], every: 30_000 });
  const filter = parameter("q").trim().toLowerCase();
  const found = (query.data?.projects ?? []).filter((project) =>
    [project.name, project.description, sourceOf(project)].join(" ").toLowerCase().includes(filter),
  );
  return (
    <div class="view">
      <Heading title="Projects">
        <Filter label="Filter projects" />
        <NewProject />
      </Heading>
      <Loaded query={query}>
        {({ projects }) =>
          projects.length === 0 ? (
            <Empty icon="projects" title={me.value?.roles.global ? "No projects yet" : "You have a role in no project"}>
              <p>
                A project is a repository or a directory in which sessions work. The form for a new task can create one
                too.
              </p>
              <NewSession />
            </Empty>
          ) : found.length === 0 ? (
            <Empty icon="search" title={`Nothing matches among ${count(projects.length, "project")}`} />
          ) : (
            <Paged items={found} first={48}>
              {(shown) => (
                <div class="grid">
                  {shown.map((project) => (
                    <section key={project.name} class="card padded project">
                      <h2>
                        <a href={`#/projects/${project.name}`}>{project.name}</a>
                      </h2>
                      <bdi class="line quiet">{project.description || sourceOf(project)}</bdi>
                      <Activity project={project.name} />
                    </section>
                  ))}
                </div>
              )}
            </Paged>
          )
        }
      </Loaded>
    </div>
  );
}

function Activity({ project }: { project: string }) {
  const own = byProject.value.get(project);
  if (!own)
    return (
      <p class="chips">
        <Badge tone="resting">{loaded.value ? "no tasks" : "loading"}</Badge>
      </p>
    );
  return <Counts groups={byGroup(own)} project={project} />;
}
