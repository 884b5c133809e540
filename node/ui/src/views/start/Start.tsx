import { useState } from "preact/hooks";
import { change, Failure } from "../../api/http";
import type { Project } from "../../api/types";
import { AttachButton, DraftImages, needsChat, useImages } from "../../images/Images";
import { withImages } from "../../images/upload";
import { Heading, Loaded, Problem } from "../../parts/small";
import { kept } from "../../state/kept";
import { isDeveloper } from "../../state/me";
import { isInstalled } from "../../state/programs";
import { useAction, useQuery } from "../../state/query";
import { go } from "../../state/route";
import { store, stored } from "../../state/storage";
import { Unkept } from "../session/Writing";
import { Field, Options, Tick, VERBATIM } from "./Field";
import {
  isAddress,
  launchOf,
  SHELL,
  usualIsolation,
  formOf,
  type Farm,
  type Text,
  type Typed,
  type LaunchForm,
} from "./launchForm";

const WORKSPACES = {
  UNSPECIFIED: "The project's directory, if it is free",
  WORKTREE: "A clone on a branch of its own",
  SCRATCH: "A new, empty directory",
};
const REPOSITORY_WORKSPACES = { UNSPECIFIED: "A clone of the repository", SCRATCH: WORKSPACES.SCRATCH };
const MODES = { chat: "A chat", task: "A task", terminal: "The program's own terminal" };
const MODE_HINTS: Record<string, string> = {
  chat: "It stays for your next message.",
  task: "It ends when it is done. A message resumes it.",
  terminal: "With its own menus and slash commands.",
};
const ISOLATIONS: Record<string, string> = {
  PROCESS: "None",
  USER: "Your own Unix account",
  SANDBOX: "A sandbox",
  CONTAINER: "A container",
};
const ISOLATION_HINTS: Record<string, string> = {
  PROCESS: "It runs as the host agent's user.",
  USER: "Other people's sessions cannot read its files.",
  SANDBOX: "It has files and a network of its own.",
  CONTAINER: "A sandbox in the project's image or devcontainer.",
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
  return names.find((name) => name === stored("project")) ?? names.find((name) => name !== "demo") ?? "";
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
  const form = formOf(typed, project, farm);
  const set = (changes: Typed) => {
    prompt.change((text) => changes.prompt ?? text);
    setChosen((chosen) => ({ ...chosen, ...changes }));
  };
  const bind = (name: Text) => ({
    value: form[name],
    onInput: (event: Event) => set({ [name]: (event.currentTarget as HTMLInputElement).value }),
  });
  const part = { form, project, farm, set, bind };
  const { logins, label } = form.program;
  const secrets = useQuery("ListSecrets", {}).data?.secrets;
  const lacksLogin =
    secrets && logins.length > 0 && !secrets.some(({ name }) => logins.some((login) => name.startsWith(login)));

  const attached = keptImages.read();
  const images = useImages(keptImages, form.mode !== "terminal");
  const action = useAction();
  const start = async () => {
    if (images.isBusy) throw new Failure("an image is still being stored", "wait a moment", "FAILED_PRECONDITION");
    if (attached.length > 0 && form.program !== SHELL && form.mode === "terminal") throw needsChat();
    if (typed.profile && !form.profile)
      throw new Failure(`this project has no profile ${typed.profile}`, "choose another profile, or none", "NOT_FOUND");
    const launch = launchOf({ ...form, prompt: withImages(form.prompt, attached) }, project);
    const [name, source] = [project?.name ?? form.newName.trim(), form.source.trim()];
    if (!project) {
      await change("CreateProject", {
        name,
        ...(isAddress(source) ? { repository: { url: source } } : { path: source }),
      });
      set({ project: name });
    }
    if (lacksLogin && form.secret.trim()) await change("SetSecret", { name: logins[0], value: form.secret.trim() });
    const request = { project: name, name: form.name.trim(), ...launch };
    const runner = (await change("LaunchRunners", request, action.idFor(JSON.stringify(request)))).runners[0]!;
    store("project", name);
    if (form.program !== SHELL) {
      prompt.change(() => "");
      keptImages.change(() => []);
    }
    go(`#/sessions/${runner.spec?.session?.id ?? runner.id}`);
  };
  return (
    <form class="card padded form" onSubmit={(event) => (event.preventDefault(), action.run(start))}>
      <What {...part} images={images} />
      {lacksLogin && (
        <Field
          label="API key"
          hint={`Kept as your secret ${logins[0]}, for all your sessions. Leave it empty if ${label} is logged in on the hosts.`}
        >
          <input type="password" {...VERBATIM} {...bind("secret")} />
        </Field>
      )}
      <div class="pair">
        <Where {...part} projects={projects} />
        <ProfileChoice {...part} chosen={typed.profile ?? ""} />
      </div>
      <How {...part} />
      <More {...part} />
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

function What({ form: { program }, farm, set, bind, images }: Part & { images: ReturnType<typeof useImages> }) {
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
                checked={it === program}
                onChange={() => set({ agent: it.agent, command: undefined })}
              />
              {it.label}
            </label>
          ))}
        </div>
        {!isInstalled(program, farm.hosts) && (
          <p class="note waiting">
            No host reports this program. The session waits in the queue until one has it installed.
          </p>
        )}
      </fieldset>
      {program === SHELL ? (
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
          !form.hasRepository && form.workspace === "UNSPECIFIED"
            ? "In a clone, if another session works there."
            : undefined
        }
      >
        <select {...bind("workspace")}>
          <Options choices={form.hasRepository ? REPOSITORY_WORKSPACES : WORKSPACES} />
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

/** `chosen` stays in the list when another project lacks it, so that it is not dropped unseen. */
function ProfileChoice({ form, farm: { profiles }, set, chosen }: Part & { chosen: string }) {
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

function How({ form, project, farm, set, bind }: Part) {
  const [usual, source] = usualIsolation(project, form.preset);
  const isolation = form.isolation || usual;
  // Comments on a pull request reach only a session in a sandbox by themselves.
  const wantsSandbox =
    !form.isolation && !form.isSandboxed && farm.hosts.some(({ features }) => features.includes("isolation:sandbox"));
  const isOffered =
    isolation === "PROCESS" ||
    farm.hosts.some(({ features }) => features.includes(`isolation:${isolation.toLowerCase()}`));
  return (
    <>
      <div class="pair">
        {form.program !== SHELL && (
          <Field label="Runs as" hint={MODE_HINTS[form.mode]}>
            <select {...bind("mode")}>
              <Options choices={MODES} />
            </select>
          </Field>
        )}
        <Field label="Isolation" hint={ISOLATION_HINTS[isolation]}>
          <select {...bind("isolation")}>
            <Options
              choices={{
                "": `As in the ${source}: ${ISOLATIONS[usual]!.replace(/./, (first) => first.toLowerCase())}`,
                ...ISOLATIONS,
              }}
            />
          </select>
        </Field>
      </div>
      {!isOffered && (
        <p class="note waiting">No host offers this isolation. The session waits in the queue until one does.</p>
      )}
      <Field
        label="Checks"
        hint="One command a line. They run when a task ends, with those of .stratavore.yaml, and failures go back to the agent."
      >
        <textarea class="code" rows={2} placeholder="npm test" {...VERBATIM} {...bind("checks")} />
      </Field>
      {form.isSandboxed && form.program !== SHELL && (
        <Tick
          label="Do not ask for permissions"
          checked={form.unattended}
          isFixed={form.preset?.unattended}
          onChange={(unattended) => set({ unattended })}
        />
      )}
      {(form.mayPublish || form.publishes) && (
        <Tick
          label="Publish its work as a pull request"
          checked={form.publishes}
          isFixed={form.preset?.pull_request}
          onChange={(publishes) => set({ publishes, ...(publishes && wantsSandbox && { isolation: "SANDBOX" }) })}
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
        {form.program !== SHELL && (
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
