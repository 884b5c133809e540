// The values of the form for a new session, and the request that they make. The node decides what the choices mean.

import { Failure, type Sparse } from "../../api/http";
import type {
  CodingAgent,
  Host,
  LaunchChoices,
  LaunchRunnersRequest,
  Profile,
  ProfileOptions,
  Project,
  RunnerSpec,
} from "../../api/types";
import { joinCommand, splitCommand } from "../../format";
import { isInstalled } from "../../state/programs";

export const SHELL: CodingAgent = { agent: "command", label: "Shell", command: [], logins: [] };

const TEXTS = {
  project: "",
  newName: "",
  source: "",
  profile: "",
  agent: "",
  command: "",
  prompt: "",
  mode: "",
  workspace: "",
  branch: "",
  isolation: "",
  checks: "",
  host: "",
  name: "",
  secret: "",
};

export type Text = keyof typeof TEXTS;
/** Only what the person has set: the rest follows from that. */
export type Typed = Partial<typeof TEXTS & { publishes: boolean; unattended: boolean }>;

export interface LaunchForm extends Required<Typed> {
  program: CodingAgent;
  /** What the chosen profile adds. */
  preset?: ProfileOptions;
  hasRepository: boolean;
  hasBranch: boolean;
  mayPublish: boolean;
  isSandboxed: boolean;
}

export interface Farm {
  hosts: Host[];
  programs: CodingAgent[];
  /** The projects that are connected to a forge. */
  connected: string[];
  /** Those that a launch in the chosen project can name. */
  profiles: Profile[];
}

/** As git tells an address from a path. */
export const isAddress = (source: string): boolean => /^[^/]+:/.test(source.trim());

/** A home directory is never stored, so a session in it would have no changes to show. */
const isHome = (path: string): boolean => /^(\/root|\/(home|Users)\/[^/]+|.*\/home|)\/?$/.test(path);

const levelOf = (isolation = ""): string => isolation.replace(/ISOLATION_|UNSPECIFIED/g, "");

/** The isolation of a launch that chooses none, and who has set it. */
export function usualIsolation(project?: Project, preset?: ProfileOptions): [level: string, of: string] {
  const level = levelOf(preset?.isolation) || (preset?.image && "CONTAINER");
  return level ? [level, "profile"] : [levelOf(project?.isolation) || "PROCESS", "project"];
}

export function formOf(
  typed: Typed,
  project: Project | undefined,
  { hosts, programs, connected, profiles }: Farm,
): LaunchForm {
  const profile = profiles.find(({ name }) => name === typed.profile);
  const preset = profile?.options;
  const named = (agent?: string) => programs.find((it) => it.agent === agent);
  const ofPreset =
    named(preset?.agent) ??
    programs.find(({ command: [name] }) => name && name === preset?.command[0]?.split("/").at(-1));
  const program =
    named(typed.agent) ?? ofPreset ?? named(project?.default_agent) ?? programs.find((it) => isInstalled(it, hosts))!;
  const hasRepository = project ? Boolean(project.repository) : isAddress(typed.source ?? "");
  const chosen = typed.workspace ?? (project && !hasRepository && isHome(project.path) ? "SCRATCH" : "UNSPECIFIED");
  const workspace = hasRepository && chosen === "WORKTREE" ? "UNSPECIFIED" : chosen;
  const hasBranch = hasRepository && workspace !== "SCRATCH";
  const mayPublish = hasBranch && connected.includes(project?.name ?? "");
  const publishes = Boolean(preset?.pull_request || (mayPublish && typed.publishes));
  const isSandboxed = ["SANDBOX", "CONTAINER"].includes(typed.isolation || usualIsolation(project, preset)[0]);
  const usual =
    (program === ofPreset && joinCommand(preset!.command)) ||
    (project?.default_agent === program.agent && joinCommand(project.command)) ||
    joinCommand(program.command);
  return {
    ...TEXTS,
    ...typed,
    profile: profile?.name ?? "",
    preset,
    program,
    command: typed.command ?? usual,
    // Checks run when a task ends.
    mode: typed.mode ?? ((typed.checks?.trim() || preset?.checks) && !publishes ? "task" : "chat"),
    hasRepository,
    workspace,
    hasBranch,
    branch: (hasBranch && typed.branch) || "",
    mayPublish,
    publishes,
    isSandboxed,
    unattended: isSandboxed && program !== SHELL && Boolean(preset?.unattended || typed.unattended),
  };
}

const invalid = (what: string, next: string): Failure => new Failure(what, next, "INVALID_ARGUMENT");

export function launchOf(form: LaunchForm, project?: Project): Sparse<LaunchRunnersRequest> {
  const { program, command, mode, publishes } = form;
  const [branch, prompt] = [form.branch.trim(), form.prompt.trim()];
  const commands = form.checks
    .split("\n")
    .map((line) => line.trim())
    .filter(Boolean);
  // What is not chosen is left out: a node of an earlier release refuses fields that it does not know.
  const spec: Sparse<RunnerSpec> = {
    tty: true,
    host: form.host,
    isolation: form.isolation ? (`ISOLATION_${form.isolation}` as RunnerSpec["isolation"]) : undefined,
    unattended: form.unattended || undefined,
  };
  const choices: Sparse<LaunchChoices> = {
    agent: program.agent,
    workspace: `WORKSPACE_${form.workspace}` as LaunchChoices["workspace"],
    profile: form.profile || undefined,
    branch: branch || undefined,
    checks: commands.length > 0 ? { commands } : undefined,
    pull_request: publishes || undefined,
  };
  if (program === SHELL) {
    // An empty command means the project's, and only without one the host's shell.
    const line = command.trim() || (project?.command.length ? 'exec "${SHELL:-sh}"' : "");
    return { spec: { ...spec, command: line ? ["sh", "-c", line] : [] }, choices };
  }
  const words = splitCommand(command);
  if (!words?.length)
    throw invalid("the command is empty, or has a quote that is not closed", "correct it under More options");
  if (mode === "task") {
    if (!prompt) throw invalid("a task needs to be told what to do", "write that, or let it run as a chat");
    return { spec: { ...spec, tty: false, command: words }, choices: { ...choices, task: prompt } };
  }
  if ((choices.checks || form.preset?.checks) && !publishes)
    throw invalid(
      "checks run when a task ends, and this session does not end",
      "let it run as a task, or remove the checks",
    );
  return { spec: { ...spec, command: words }, choices: { ...choices, chat: mode === "chat", message: prompt } };
}
