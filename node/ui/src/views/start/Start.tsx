import { useState } from "preact/hooks";
import { change, Failure } from "../../api/http";
import type { Project } from "../../api/types";
import { AttachButton, DraftImages, needsChat, useImages } from "../../images/Images";
import { withImages } from "../../images/upload";
import { Heading, Loaded, Problem } from "../../parts/small";
import { kept } from "../../state/kept";
import { isDeveloper } from "../../state/me";
import { useAction, useQuery } from "../../state/query";
import { go, parameter } from "../../state/route";
import { store, stored } from "../../state/storage";
import { Unkept } from "../session/Writing";
import { Field, Options, Tick, VERBATIM } from "./Field";
import { ISOLATION_HINTS, ISOLATIONS } from "./isolation";
import { isAddress, launchOf, SHELL, formOf, type Farm, type Text, type Typed, type LaunchForm } from "./launchForm";
import { Obstacles, useObstacles } from "./Obstacles";
import { useResolution } from "./resolution";

const WORKSPACES = {
  UNSPECIFIED: "The project's directory, if it is free",
  WORKTREE: "A clone on a branch of its own",
  SCRATCH: "A new, empty directory",
};
const ISOLATED_WORKSPACES = { ...WORKSPACES, UNSPECIFIED: "A copy of the project's directory" };
const REPOSITORY_WORKSPACES = { UNSPECIFIED: "A clone of the repository", SCRATCH: WORKSPACES.SCRATCH };
const MODES = { task: "A task", chat: "A chat", terminal: "The program's own terminal" };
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
  set(changes: Typed): void;
  bind(name: Text): { value: string; onInput(event: Event): void };
}

/** The project `demo` of `make up` is in the person's home directory, where a coding agent should not work unasked. */
function firstChoice(projects: Project[]): string {
  const names = projects.map(({ name }) => name);
  const wanted = parameter("project") || stored("project");
  return names.find((name) => name === wanted) ?? names.find((name) => name !== "demo") ?? "";
}

function Form({ projects, found }: { projects: Project[]; found: Omit<Farm, "profiles"> }) {
  const [chosen, setChosen] = useState<Typed>(() => ({ project: firstChoice(projects) }));
  const prompt = kept("new/prompt", "");
  const keptImages = kept<string[]>("new/images", []);
  const typed = { ...chosen, prompt: prompt.read() };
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
  const set = (changes: Typed) => {
    prompt.change((text) => changes.prompt ?? text);
    // Half a command must not turn the form into that of another program.
    const pinned = changes.command !== undefined && form.agent ? { agent: form.agent } : {};
    setChosen((chosen) => ({ ...chosen, ...pinned, ...changes }));
  };
  const bind = (name: Text) => ({
    value: form[name],
    onInput: (event: Event) => set({ [name]: (event.currentTarget as HTMLInputElement).value }),
  });
  const part = { form, project, farm, set, bind };

  const attached = keptImages.read();
  const images = useImages(keptImages, form.mode !== "terminal");
  const action = useAction();
  const start = async () => {
    if (images.isBusy) throw new Failure("an image is still being stored", "wait a moment", "FAILED_PRECONDITION");
    if (attached.length > 0 && !form.isShell && form.mode === "terminal") throw needsChat();
    const [name, source] = [project?.name ?? form.newName.trim(), form.source.trim()];
    const resolved = await resolution.confirm(name);
    const launch = launchOf({ ...form, prompt: withImages(form.prompt, attached) }, resolved);
    await obstacles.overcome(resolved.obstacles);
    if (!project) {
      await change("CreateProject", {
        name,
        ...(isAddress(source) ? { repository: { url: source } } : { path: source }),
      });
      set({ project: name });
    }
    const request = { project: name, name: form.name.trim(), ...launch };
    const runner = (await change("LaunchRunners", request, action.idFor(JSON.stringify(request)))).runners[0]!;
    store("project", name);
    if (!form.isShell) {
      prompt.change(() => "");
      keptImages.change(() => []);
    }
    go(`#/sessions/${runner.spec?.session?.id ?? runner.id}`);
  };
  return (
    <form
      class="card padded form"
      onSubmit={(event) => (event.preventDefault(), resolution.isCurrent && action.run(start))}
    >
      <What {...part} images={images} />
      <div class="pair">
        <Where {...part} projects={projects} />
        <ProfileChoice {...part} />
      </div>
      <How {...part} />
      <More {...part} />
      <Obstacles {...obstacles} />
      <Problem failure={resolution.failure ?? action.failure} />
      <div class="buttons">
        <a class="button" href="#/">
          Cancel
        </a>
        <button class="primary" aria-disabled={action.busy || !resolution.isCurrent}>
          {action.busy ? "Starting…" : "Start session"}
        </button>
      </div>
    </form>
  );
}

function What({ form, farm, set, bind, images }: Part & { images: ReturnType<typeof useImages> }) {
  return (
    <>
      <fieldset>
        <legend>Program</legend>
        <div class="options">
          {farm.programs.map((it) => (
            <label key={it.agent}>
              <input
                type="radio"
                name="agent"
                checked={it.agent === form.agent || it.command[0] === form.agent}
                onChange={() => set({ agent: it.agent, command: undefined })}
              />
              {it.label}
            </label>
          ))}
        </div>
      </fieldset>
      {form.isShell ? (
        <Field label="Command" hint="Leave it empty for a shell to type into.">
          <input class="code" {...VERBATIM} {...bind("command")} />
        </Field>
      ) : (
        <>
          <Field label="What shall it do?">
            <textarea
              rows={4}
              placeholder="Find out why the login test is flaky, and fix it."
              {...bind("prompt")}
              {...images.handlers}
            />
          </Field>
          <AttachButton {...images} />
          <DraftImages {...images} />
          <Unkept />
        </>
      )}
    </>
  );
}

function Where({ form, project, projects, bind }: Part & { projects: Project[] }) {
  return (
    <>
      <Field label="Project" hint={project?.repository?.url ?? project?.path}>
        <select {...bind("project")}>
          {projects.map(({ name }) => (
            <option key={name} value={name}>
              {name}
            </option>
          ))}
          <option value="">A new project…</option>
        </select>
      </Field>
      {!project && (
        <>
          <Field label="Name of the project">
            <input required placeholder="web" {...VERBATIM} {...bind("newName")} />
          </Field>
          <Field label="Its repository or directory" hint="An address that git can clone, or a path on the hosts.">
            <input required placeholder="https://example.com/team/web.git" {...VERBATIM} {...bind("source")} />
          </Field>
        </>
      )}
      <Field
        label="Works in"
        hint={
          !form.hasRepository && form.isolation === "PROCESS" && form.workspace === "UNSPECIFIED"
            ? "In a clone, if another session works there."
            : undefined
        }
      >
        <select {...bind("workspace")}>
          <Options
            choices={
              form.hasRepository
                ? REPOSITORY_WORKSPACES
                : form.isolation === "PROCESS"
                  ? WORKSPACES
                  : ISOLATED_WORKSPACES
            }
          />
        </select>
      </Field>
      {form.hasBranch && (
        <Field label="Branch" hint="The session starts from it as it is now.">
          <input placeholder={project?.repository?.branch || "the default branch"} {...VERBATIM} {...bind("branch")} />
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
    profiles.length > 0 ? "A named set of options and instructions." : "None is defined. See stratavore profiles.";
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
        hint="One command a line. They run when a task ends, with those of .stratavore.yaml, and failures go back to the agent."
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
      {form.mode === "task" && !form.isShell && (
        <Tick label="Plan first, and wait for my approval" checked={form.plans} onChange={(plans) => set({ plans })} />
      )}
      {(form.mayPublish || form.publishes) && (
        <Tick
          label="Publish its work as a pull request"
          checked={form.publishes}
          isFixed={form.preset?.pull_request}
          onChange={(publishes) => set({ publishes })}
        />
      )}
    </>
  );
}

function More({ form, farm, bind }: Part) {
  return (
    <details>
      <summary>More options</summary>
      <div class="form">
        {!form.isShell && (
          <Field label="Command" hint="With the program's own options, such as --model.">
            <input class="code" {...VERBATIM} {...bind("command")} />
          </Field>
        )}
        <div class="pair">
          <Field label="Name of the session">
            <input placeholder="automatic" {...VERBATIM} {...bind("name")} />
          </Field>
          <Field label="Host">
            <select {...bind("host")}>
              <option value="">Any that fits</option>
              {farm.hosts.map(({ name }) => (
                <option key={name} value={name}>
                  {name}
                </option>
              ))}
            </select>
          </Field>
        </div>
      </div>
    </details>
  );
}
