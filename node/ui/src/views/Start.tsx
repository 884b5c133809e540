import type { ComponentChildren } from "preact";
import { useRef, useState } from "preact/hooks";
import { change, uuid } from "../api/http";
import type { CodingAgent, Host, Project } from "../api/types";
import { Heading, Loaded, Problem } from "../parts/small";
import { isDeveloper } from "../state/me";
import { useAction, useQuery } from "../state/query";
import { go } from "../state/route";
import { store, stored } from "../state/storage";
import { isHome, isInstalled, launchOf, SHELL, usualCommand } from "./launch";

const WORKSPACES = {
  UNSPECIFIED: "The project's directory, if it is free",
  WORKTREE: "A clone on a branch of its own",
  SCRATCH: "A new, empty directory",
};

const REPOSITORY_WORKSPACES = { UNSPECIFIED: "A clone of the repository", SCRATCH: WORKSPACES.SCRATCH };

export function Start() {
  const projects = useQuery("ListProjects", {}, { topics: ["project"] });
  const hosts = useQuery("ListHosts", {}, { topics: ["host"], every: 10_000 });
  const agents = useQuery("ListCodingAgents", {});
  return (
    <div class="view reading">
      <Heading title="New session" />
      <Loaded query={projects}>
        {({ projects }) => (
          <Loaded query={hosts}>
            {({ hosts }) => (
              <Loaded query={agents}>
                {({ agents }) => (
                  <Form
                    projects={projects.filter(({ name }) => isDeveloper(name))}
                    hosts={hosts}
                    programs={[...agents, SHELL]}
                  />
                )}
              </Loaded>
            )}
          </Loaded>
        )}
      </Loaded>
    </div>
  );
}

type Name =
  "project" | "newName" | "path" | "agent" | "command" | "prompt" | "workspace" | "branch" | "host" | "name" | "secret";

function Form({ projects, hosts, programs }: { projects: Project[]; hosts: Host[]; programs: CodingAgent[] }) {
  // Only what the person has set: the rest follows from that.
  const [typed, setTyped] = useState<Partial<Record<Name, string>>>(() => ({
    project: (projects.find(({ name }) => name === stored("project")) ?? projects[0])?.name ?? "",
  }));
  const project = projects.find(({ name }) => name === typed.project);
  const program =
    programs.find(({ agent }) => agent === (typed.agent ?? project?.default_agent)) ??
    programs.find((it) => isInstalled(it, hosts))!;
  const isShell = program === SHELL;
  const repository = project?.repository;
  const workspaces = repository ? REPOSITORY_WORKSPACES : WORKSPACES;
  const workspace = typed.workspace ?? (project && !repository && isHome(project.path) ? "SCRATCH" : "UNSPECIFIED");
  const hasBranch = repository && workspace !== "SCRATCH";
  const values = {
    newName: "",
    path: "",
    prompt: "",
    host: "",
    name: "",
    secret: "",
    project: "",
    agent: "",
    ...typed,
    command: typed.command ?? usualCommand(program, project),
    workspace: workspace in workspaces ? workspace : "UNSPECIFIED",
    branch: (hasBranch && typed.branch) || "",
  };
  const bind = (name: Name) => ({
    value: values[name],
    onInput: (event: Event) => setTyped({ ...typed, [name]: (event.currentTarget as HTMLInputElement).value }),
  });
  const secrets = useQuery("ListSecrets", {}).data?.secrets;
  const lacksLogin =
    secrets &&
    program.logins.length > 0 &&
    !secrets.some(({ name }) => program.logins.some((login) => name.startsWith(login)));

  const action = useAction();
  // A second press after a doubtful answer must not start a second session.
  const attempt = useRef({ request: "", id: "" });
  const start = async () => {
    const launch = launchOf({ ...values, program }, project);
    const name = project?.name ?? values.newName.trim();
    if (!project) {
      await change("CreateProject", { name, path: values.path.trim() });
      setTyped({ ...typed, project: name });
    }
    if (lacksLogin && values.secret.trim())
      await change("SetSecret", { name: program.logins[0], value: values.secret.trim() });
    const request = { project: name, name: values.name.trim(), ...launch };
    if (attempt.current.request !== JSON.stringify(request) || !action.failure?.passing)
      attempt.current = { request: JSON.stringify(request), id: uuid() };
    const runner = (await change("LaunchRunners", request, attempt.current.id)).runners[0]!;
    store("project", name);
    go(`#/sessions/${runner.spec?.session?.id ?? runner.id}`);
  };
  const verbatim = { autocapitalize: "off", autocomplete: "off", spellcheck: false } as const;
  return (
    <form class="card padded form" onSubmit={(event) => (event.preventDefault(), action.run(start))}>
      <fieldset>
        <legend>Program</legend>
        <div class="options">
          {programs.map((it) => (
            <label key={it.agent}>
              <input
                type="radio"
                name="agent"
                checked={it === program}
                onChange={() => setTyped({ ...typed, agent: it.agent, command: undefined })}
              />
              {it.label}
            </label>
          ))}
        </div>
        {!isInstalled(program, hosts) && (
          <p class="note waiting">
            No host reports this program. The session waits in the queue until one has it installed.
          </p>
        )}
      </fieldset>
      {isShell ? (
        <Field label="Command" hint="Leave it empty for a shell to type into.">
          <input class="code" {...verbatim} {...bind("command")} />
        </Field>
      ) : (
        <Field
          label="What shall it do?"
          hint="You can also say that later, and it will ask when it needs your permission."
        >
          <textarea rows={5} placeholder="Find out why the login test is flaky, and fix it." {...bind("prompt")} />
        </Field>
      )}
      {lacksLogin && (
        <Field
          label="API key"
          hint={`Kept as your secret ${program.logins[0]}, for all your sessions. Leave it empty if ${program.label} is logged in on the hosts.`}
        >
          <input type="password" {...verbatim} {...bind("secret")} />
        </Field>
      )}
      <div class="pair">
        <Field label="Project" hint={repository?.url ?? project?.path}>
          <select {...bind("project")}>
            {projects.map(({ name }) => (
              <option key={name} value={name}>
                {name}
              </option>
            ))}
            <option value="">A new project…</option>
          </select>
        </Field>
        <Field
          label="Works in"
          hint={
            !repository && values.workspace === "UNSPECIFIED"
              ? "In a clone, if another session works there."
              : undefined
          }
        >
          <select {...bind("workspace")}>
            {Object.entries(workspaces).map(([value, text]) => (
              <option key={value} value={value}>
                {text}
              </option>
            ))}
          </select>
        </Field>
      </div>
      {hasBranch && (
        <Field label="Branch" hint="The session starts from it as it is now.">
          <input placeholder={repository.branch || "the default branch"} {...verbatim} {...bind("branch")} />
        </Field>
      )}
      {!project && (
        <div class="pair">
          <Field label="Name of the project">
            <input required placeholder="web" {...verbatim} {...bind("newName")} />
          </Field>
          <Field label="Its directory on the hosts">
            <input required placeholder="/srv/web" {...verbatim} {...bind("path")} />
          </Field>
        </div>
      )}
      <details>
        <summary>More options</summary>
        <div class="form">
          {!isShell && (
            <Field label="Command" hint="With the program's own options, such as --model.">
              <input class="code" {...verbatim} {...bind("command")} />
            </Field>
          )}
          <div class="pair">
            <Field label="Name of the session">
              <input placeholder="automatic" {...verbatim} {...bind("name")} />
            </Field>
            <Field label="Host">
              <select {...bind("host")}>
                <option value="">Any that fits</option>
                {hosts.map(({ name }) => (
                  <option key={name} value={name}>
                    {name}
                  </option>
                ))}
              </select>
            </Field>
          </div>
        </div>
      </details>
      <Problem failure={action.failure} />
      <div class="buttons">
        <a class="button" href="#/sessions">
          Cancel
        </a>
        <button class="primary" aria-disabled={action.busy}>
          {action.busy ? "Starting…" : "Start session"}
        </button>
      </div>
    </form>
  );
}

function Field({ label, hint, children }: { label: string; hint?: string; children: ComponentChildren }) {
  return (
    <div class="field">
      <label>
        <span>{label}</span>
        {children}
      </label>
      {hint && <p class="quiet">{hint}</p>}
    </div>
  );
}
