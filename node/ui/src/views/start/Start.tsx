import { useLayoutEffect, useState } from "preact/hooks";
import { change, Failure, type Sparse } from "../../api/http";
import type { LaunchRunnersRequest, Project, StartTaskRequest } from "../../api/types";
import { AttachButton, DraftImages, needsChat, useImages } from "../../images/Images";
import { withImages } from "../../images/marks";
import { useFields } from "../../parts/Ask";
import { Empty, Heading, Loaded, Problem } from "../../parts/small";
import type { Kept } from "../../state/kept";
import { rows } from "../../state/live";
import { isDeveloper } from "../../state/me";
import { launchNotes } from "../../state/notes";
import { useAction, useQuery } from "../../state/query";
import { go, parameter } from "../../state/route";
import { store, stored } from "../../state/storage";
import { createProject, ProjectFields } from "../projects/create";
import { isSubmit, Unkept } from "../session/Writing";
import { draftOf, lastChecks, rememberStarted, retryOf, type Draft } from "./draft";
import { Field, Options, Tick, VERBATIM } from "./Field";
import { ISOLATION_HINTS, ISOLATIONS } from "./isolation";
import { foldedChoices, launchOf, SHELL, formOf, taskOf, type Farm, type Text, type LaunchForm } from "./launchForm";
import { Obstacles, useObstacles } from "./Obstacles";
import { Origin, replacedBy } from "./Origin";
import { BranchField, ModelPicker } from "./Pickers";
import { useResolution } from "./resolution";

const WORKSPACES = {
  UNSPECIFIED: "The project's directory, if it is free",
  WORKTREE: "A clone on a branch of its own",
  SCRATCH: "A new, empty directory",
};
const ISOLATED_WORKSPACES = { ...WORKSPACES, UNSPECIFIED: "A copy of the project's directory" };
const REPOSITORY_WORKSPACES = { UNSPECIFIED: "A clone of the repository", SCRATCH: WORKSPACES.SCRATCH };
const MODES = { task: "A task", chat: "A chat", terminal: "The agent's own terminal" };
const MODE_HINTS: Record<string, string> = {
  chat: "It stays for your next message.",
  task: "It ends when it is done. A message resumes it.",
  terminal: "With its own menus and slash commands.",
};

export function Start() {
  const projects = useQuery("ListProjects", {}, { topics: ["project"] });
  const hosts = useQuery("ListHosts", {}, { topics: ["host"], every: 10_000 });
  const agents = useQuery("ListCodingAgents", {});
  const connected = useQuery("ListForges", {}, { topics: ["forge"] }).data?.forges.map(({ project }) => project) ?? [];
  if (!isDeveloper())
    return (
      <Empty icon="sessions" title="Only developers start tasks">
        <p>An admin can give you that role.</p>
      </Empty>
    );
  return (
    <div class="view reading">
      <Heading title="New task" />
      <Loaded query={projects}>
        {({ projects }) => (
          <Loaded query={hosts}>
            {({ hosts }) => (
              <Loaded query={agents}>
                {({ agents }) => (
                  <Form
                    key={parameter("draft")}
                    draft={draftOf(parameter("draft"))}
                    projects={projects.filter(({ name }) => isDeveloper(name))}
                    found={{ hosts, programs: [...agents, SHELL], connected }}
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

/** What each part of the form gets. */
interface Part {
  form: LaunchForm;
  project?: Project;
  farm: Farm;
  set(changes: Draft): void;
  bind(name: Text): { value: string; onInput(event: Event): void };
}

/** The project `demo` of `make up` is in the person's home directory, where a coding agent should not work unasked. */
function firstChoice(projects: Project[]): string {
  const names = projects.map(({ name }) => name);
  const wanted = parameter("project") || stored("project");
  return names.find((name) => name === wanted) ?? names.find((name) => name !== "demo") ?? "";
}

interface Started {
  /** Of each attempt. */
  ids: string[];
  notes: string[];
}

async function startTask(request: Sparse<StartTaskRequest>, requestId: string): Promise<Started> {
  const { tasks, notes } = await change("StartTask", request, requestId);
  return { ids: tasks.map(({ id }) => id), notes };
}

async function launch(request: Sparse<LaunchRunnersRequest>, requestId: string): Promise<Started> {
  const { runners, notes } = await change("LaunchRunners", request, requestId);
  return { ids: [runners[0]!.spec?.session?.id ?? runners[0]!.id], notes };
}

/** The draft, with the project and checks that the form proposes where it has none. */
function useTyped(draft: Kept<Draft>, projects: Project[]): Draft {
  const [first] = useState(() => firstChoice(projects));
  useLayoutEffect(() => void (parameter("project") && draft.change((now) => ({ ...now, project: first }))), []);
  const typed = { project: first, ...draft.read() };
  const isTask = (typed.mode ?? "task") === "task" && typed.agent !== SHELL.agent;
  return { checks: isTask ? lastChecks(typed.project).read() : "", ...typed };
}

async function afterStart(draft: Kept<Draft>, typed: Draft, form: LaunchForm, { ids, notes }: Started) {
  const { project = "" } = typed;
  store("project", project);
  if (form.isTask) lastChecks(project).change(() => form.checks);
  if (!form.isShell) rememberStarted(ids, { ...typed, name: undefined });
  // A shell uses no prompt, so that stays with its limits for the next task.
  const isUnused = form.isShell && typed.prompt;
  draft.change((now) => (isUnused ? { ...now, agent: undefined, command: undefined, name: undefined } : {}));
  const earlier = !typed.keepsEarlier && replacedBy(typed);
  if (earlier)
    await change("ArchiveSession", { session: earlier.id }).catch((error) =>
      notes.push(`${earlier.name} was not archived: ${Failure.of(error).message}`),
    );
  launchNotes.value = { id: ids[0]!, notes };
  go(`#/sessions/${ids[0]}`);
}

interface FormProps {
  draft: Kept<Draft>;
  projects: Project[];
  found: Omit<Farm, "profiles">;
}

function Form({ draft, projects, found }: FormProps) {
  const typed = useTyped(draft, projects);
  // A secret is never part of a draft.
  const [{ token }, bindSecret] = useFields({ token: "" });
  const project = projects.find(({ name }) => name === typed.project);
  const listed = useQuery("ListProfiles", { project: project?.name ?? "" }, { topics: ["profile"] });
  // Of several with one name, a launch gets the first.
  const profiles = (listed.data?.profiles ?? [])
    .filter(({ scope }) => project || scope !== "project")
    .filter(({ name }, at, all) => all.findIndex((other) => other.name === name) === at);
  const farm = { ...found, profiles };
  const resolution = useResolution(typed, project, projects);
  const obstacles = useObstacles(resolution.shown?.obstacles ?? []);
  const form = formOf(typed, project, farm, resolution);
  const set = (changes: Draft) => {
    // Half a command must not turn the form into that of another program.
    const pinned = changes.command !== undefined && form.agent ? { agent: form.agent } : {};
    draft.change((now) => ({ project: typed.project, ...now, ...pinned, ...changes }));
  };
  const bind = (name: Text) => ({
    value: form[name],
    onInput: (event: Event) => set({ [name]: (event.currentTarget as HTMLInputElement).value }),
  });
  const part = { form, project, farm, set, bind };

  const attached = typed.images ?? [];
  const keptImages: Kept<string[]> = {
    read: () => draft.read().images ?? [],
    change: (how) => set({ images: how(keptImages.read()) }),
  };
  const images = useImages(keptImages, form.mode !== "terminal");
  const action = useAction();
  const start = async () => {
    if (images.isBusy) throw new Failure("an image is still being stored", "wait a moment", "FAILED_PRECONDITION");
    if (attached.length > 0 && !form.isShell && form.mode === "terminal") throw needsChat();
    const name = project?.name ?? form.newName.trim();
    const resolved = await resolution.confirm(name);
    const filled = { ...form, prompt: withImages(form.prompt, attached) };
    const request = {
      project: name,
      name: form.name.trim() || undefined,
      ...(form.isTask ? { ...taskOf(filled, typed), retry_of: retryOf(typed) } : launchOf(filled, resolved)),
    };
    await obstacles.overcome(resolved.obstacles);
    if (!project) await createProject({ name, source: form.source, token }, () => set({ project: name }));
    const requestId = action.idFor(JSON.stringify(request));
    const started = await (form.isTask ? startTask(request, requestId) : launch(request, requestId));
    await afterStart(draft, { ...typed, project: name }, form, started);
  };
  const submit = () => resolution.isCurrent && action.run(start);
  return (
    <form class="card padded form start" onSubmit={(event) => (event.preventDefault(), submit())}>
      <What {...part} images={images} submit={submit} />
      <Pickers {...part} projects={projects} />
      {!project && (
        <div class="pair">
          <ProjectFields name={bind("newName")} source={bind("source")} token={bindSecret("token")} />
        </div>
      )}
      <Origin typed={typed} resolved={resolution.shown} set={set} />
      <div class="chips">
        {!form.isShell && <AttachButton {...images} />}
        {form.isTask && <Tick label="Plan first" checked={form.plans} onChange={(plans) => set({ plans })} />}
        <button class="primary" aria-disabled={action.busy || !resolution.isCurrent}>
          {action.busy ? "Starting…" : "Start"}
        </button>
      </div>
      <Problem failure={resolution.failure ?? action.failure} />
      <Obstacles {...obstacles} />
      <details>
        <summary>{["More options", ...foldedChoices(form, typed)].join(" · ")}</summary>
        <div class="form">
          <Limits {...part} />
          <How {...part} />
          <Where {...part} />
          <button type="button" onClick={() => (draft.change(() => ({})), go("#/new"))}>
            Discard this draft
          </button>
        </div>
      </details>
    </form>
  );
}

function What({ form, bind, images, submit }: Part & { images: ReturnType<typeof useImages>; submit(): void }) {
  if (form.isShell) {
    return (
      <Field label="Command" hint="Leave it empty for a shell to type into.">
        <input class="code" {...VERBATIM} {...bind("command")} />
      </Field>
    );
  }
  return (
    <>
      <textarea
        rows={5}
        aria-label="Describe the task"
        placeholder="Describe the task. For example: Find out why the login test is flaky, and fix it."
        onKeyDown={(event) => isSubmit(event) && submit()}
        {...bind("prompt")}
        {...images.handlers}
      />
      <DraftImages {...images} />
      <Unkept />
    </>
  );
}

function Pickers({ form, farm, project, projects, set, bind }: Part & { projects: Project[] }) {
  const agent =
    farm.programs.find((it) => it.agent === form.agent || it.command[0] === form.agent)?.agent ?? form.agent;
  const agents = { [agent]: agent, ...Object.fromEntries(farm.programs.map((it) => [it.agent, it.label])) };
  return (
    <div class="pickers">
      <Field label="Project">
        <select title={project?.repository?.url ?? project?.path} {...bind("project")}>
          <Options choices={Object.fromEntries(projects.map(({ name }) => [name, name]))} />
          <option value="">A new project…</option>
        </select>
      </Field>
      {form.hasBranch && <BranchField project={project} {...bind("branch")} />}
      <Field label="Agent">
        <select
          value={agent}
          onInput={({ currentTarget }) => set({ agent: currentTarget.value, command: undefined, model: "" })}
        >
          <Options choices={agents} />
        </select>
      </Field>
      {!form.isShell && (
        <Field label="Model">
          <ModelPicker agent={agent} {...bind("model")} />
        </Field>
      )}
    </div>
  );
}

function Limits({ form, bind }: Part) {
  return (
    <div class="pair">
      {!form.isShell && (
        <Field label="Cost limit in dollars" hint="It pauses there, and asks you.">
          <input inputMode="decimal" placeholder="as in .stratavore.yaml" {...bind("cost")} />
        </Field>
      )}
      <Field label="Time limit in minutes" hint="It is stopped then.">
        <input inputMode="numeric" placeholder="none" {...bind("minutes")} />
      </Field>
      {form.isTask && (
        <Field label="Attempts" hint="They run side by side, and the best one counts.">
          <select {...bind("attempts")}>
            <option value="">1</option>
            <Options choices={Object.fromEntries(["2", "3", "4", "5", form.attempts || "2"].map((it) => [it, it]))} />
          </select>
        </Field>
      )}
    </div>
  );
}

function Where(part: Part) {
  const { form, farm, bind } = part;
  const isInPlace = !form.hasRepository && form.isolation === "PROCESS";
  const name = form.name.trim();
  const isNameUsed = name && [...rows.value.values()].some((row) => row.name === name || row.attempt_of === name);
  const workspaces = form.hasRepository ? REPOSITORY_WORKSPACES : isInPlace ? WORKSPACES : ISOLATED_WORKSPACES;
  return (
    <>
      <div class="pair">
        <ProfileChoice {...part} />
        <Field
          label="Works in"
          hint={
            isInPlace && form.workspace === "UNSPECIFIED" ? "In a clone, if another session works there." : undefined
          }
        >
          <select {...bind("workspace")}>
            <Options choices={workspaces} />
          </select>
        </Field>
        <Field
          label="Short name"
          hint={isNameUsed ? "Another task has this name. Commands will mean the new one." : undefined}
        >
          <input placeholder="automatic" {...VERBATIM} {...bind("name")} />
        </Field>
        <Field label="Host">
          <select {...bind("host")}>
            <option value="">Any that fits</option>
            <Options choices={Object.fromEntries(farm.hosts.map(({ name }) => [name, name]))} />
          </select>
        </Field>
      </div>
      {!form.isShell && (
        <Field label="Command" hint="With the program's own options.">
          <input class="code" {...VERBATIM} {...bind("command")} />
        </Field>
      )}
    </>
  );
}

/** The chosen one stays in the list when another project lacks it, so that it is not dropped unseen. */
function ProfileChoice({ form, farm: { profiles }, set }: Part) {
  const chosen = form.profile;
  const checks = form.preset?.checks?.commands ?? [];
  const about = [
    profiles.find(({ name }) => name === chosen)?.description,
    checks.length > 0 && `Its checks: ${checks.join("; ")}`,
  ];
  const none =
    profiles.length > 0
      ? "A named set of options and instructions."
      : "None is defined. Profiles are made on the command line.";
  const names = [...new Set([...profiles.map(({ name }) => name), chosen])].filter(Boolean);
  return (
    <Field label="Profile" hint={about.filter(Boolean).join(" · ") || none}>
      <select value={chosen} onInput={(event) => set({ profile: event.currentTarget.value })}>
        <Options choices={{ "": "None", ...Object.fromEntries(names.map((name) => [name, name])) }} />
      </select>
    </Field>
  );
}

function How({ form, set, bind }: Part) {
  return (
    <>
      <div class="pair">
        {!form.isShell && (
          <Field label="Runs as" hint={MODE_HINTS[form.mode]}>
            <select {...bind("mode")}>
              <Options choices={MODES} />
            </select>
          </Field>
        )}
        <Field label="Isolation" hint={form.isRaised ? "The project allows no less." : ISOLATION_HINTS[form.isolation]}>
          <select {...bind("isolation")}>
            <Options choices={form.isolation ? ISOLATIONS : { "": "Not known yet", ...ISOLATIONS }} />
          </select>
        </Field>
      </div>
      <Field
        label="Checks"
        hint="One command a line. They run with those of .stratavore.yaml, and are proposed for your next task in this project."
      >
        <textarea class="code" rows={2} placeholder="npm test" {...VERBATIM} {...bind("checks")} />
      </Field>
      {form.isSandboxed && !form.isShell && (
        <Tick
          label="Do not ask for permissions"
          checked={form.unattended}
          isFixed={form.preset?.unattended}
          onChange={(unattended) => set({ unattended })}
        />
      )}
      {(form.mayPublish || form.publishes) && (
        <Tick
          label="Create a pull request when it is done"
          checked={form.publishes}
          isFixed={form.preset?.pull_request}
          onChange={(publishes) => set({ publishes })}
        />
      )}
    </>
  );
}
