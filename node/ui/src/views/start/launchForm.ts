// The values of the form for a new session, and the request that they make. The node decides what the choices mean.

import { costLimitOf, invalid, timeLimitOf } from "../../amounts";
import type { Sparse } from "../../api/http";
import type {
  CodingAgent,
  Host,
  LaunchChoices,
  LaunchRunnersRequest,
  Profile,
  ProfileOptions,
  Project,
  ResolveLaunchResponse,
  RunnerSpec,
  StartTaskRequest,
} from "../../api/types";
import { joinCommand, splitCommand } from "../../format";
import type { Resolution } from "./resolution";
import { isolationOf, ISOLATIONS, isSandboxed, levelOf } from "./isolation";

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
  model: "",
  cost: "",
  minutes: "",
  attempts: "",
  name: "",
};

export type Text = keyof typeof TEXTS;
/** Only what the person has set: the rest follows from that. */
export type Typed = Partial<typeof TEXTS & Choices>;

interface Choices {
  plans: boolean;
  publishes: boolean;
  unattended: boolean;
  /** The names of the tasks that it builds on. */
  after: string[];
}

export interface LaunchForm extends Required<Typed> {
  isShell: boolean;
  isTask: boolean;
  /** The project requires more isolation than the person has chosen. */
  isRaised: boolean;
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

export function formOf(
  typed: Typed,
  project: Project | undefined,
  { connected, profiles }: Farm,
  { shown, isCurrent }: Resolution,
): LaunchForm {
  const preset = profiles.find(({ name }) => name === typed.profile)?.options;
  const agent = typed.agent ?? shown?.agent ?? "";
  // A choice stands in its field until the node has answered it.
  const unanswered = isCurrent ? {} : typed;
  const isolation = unanswered.isolation ?? (shown ? levelOf(shown.isolation) : "");
  const hasRepository = project ? Boolean(project.repository) : isAddress(typed.source ?? "");
  const mode = typed.mode ?? "task";
  const isTask = mode === "task" && agent !== SHELL.agent;
  const avoidsHome = !isTask && project && !hasRepository && isHome(project.path);
  const chosen = typed.workspace ?? (avoidsHome ? "SCRATCH" : "UNSPECIFIED");
  const workspace = hasRepository && chosen === "WORKTREE" ? "UNSPECIFIED" : chosen;
  const hasBranch = hasRepository && workspace !== "SCRATCH";
  const after = typed.after ?? [];
  const mayPublish = hasBranch && connected.includes(project?.name ?? "");
  const publishes = Boolean(preset?.pull_request || (mayPublish && typed.publishes));
  return {
    ...TEXTS,
    ...typed,
    preset,
    agent,
    isShell: agent === SHELL.agent,
    command: typed.command ?? (typed.agent === SHELL.agent ? "" : joinCommand(shown?.command ?? [])),
    mode,
    isTask,
    model: (agent !== SHELL.agent && typed.model) || "",
    hasRepository,
    workspace,
    after,
    // Without a branch of its own, a successor has that of its predecessors.
    hasBranch: hasBranch && (after.length === 0 || Boolean(typed.branch)),
    branch: (hasBranch && typed.branch) || "",
    mayPublish,
    plans: typed.plans ?? false,
    publishes,
    isolation,
    isRaised: Boolean(typed.isolation) && typed.isolation !== isolation,
    isSandboxed: isSandboxed(isolation),
    unattended: unanswered.unattended ?? shown?.unattended ?? false,
  };
}

/** The fields that a task and any other launch have in common. Those that the person has left empty are absent. */
function commonChoices(form: LaunchForm) {
  const commands = form.checks
    .split("\n")
    .map((line) => line.trim())
    .filter(Boolean);
  const micro_usd = form.isShell ? undefined : costLimitOf(form.cost);
  return {
    workspace:
      form.workspace === "UNSPECIFIED" ? undefined : (`WORKSPACE_${form.workspace}` as LaunchChoices["workspace"]),
    profile: form.profile || undefined,
    branch: form.branch.trim() || undefined,
    checks: commands.length > 0 ? { commands } : undefined,
    model: form.model.trim() || undefined,
    cost_limit: micro_usd ? { micro_usd } : undefined,
  };
}

/** Only what the person has entered. The defaults that the form shows are the node's, and it applies them itself. */
export function taskOf(form: LaunchForm, typed: Typed): Sparse<StartTaskRequest> {
  const prompt = form.prompt.trim();
  if (!prompt) throw invalid("a task needs to be told what to do", "write that, or let it run as a chat");
  return {
    ...commonChoices(form),
    prompt,
    agent: typed.agent,
    command: typed.command === undefined ? undefined : splitCommand(typed.command),
    isolation: isolationOf(typed.isolation),
    // A choice that the form no longer shows does not count.
    unattended: form.isSandboxed ? typed.unattended : undefined,
    pull_request: (form.mayPublish && typed.publishes) || undefined,
    plan: form.plans || undefined,
    attempts: form.attempts ? Array.from({ length: Number(form.attempts) }, () => ({})) : undefined,
    max_runtime_ms: timeLimitOf(form.minutes),
    host: form.host || undefined,
    after: form.after.length > 0 ? form.after : undefined,
  };
}

/** A chat, a terminal or a shell. The node gives these no sandbox by default, so the request names what the form shows. */
export function launchOf(form: LaunchForm, resolved: ResolveLaunchResponse): Sparse<LaunchRunnersRequest> {
  const { agent, command, isolation, unattended } = resolved;
  const max_runtime_ms = timeLimitOf(form.minutes);
  const spec: Sparse<RunnerSpec> = { tty: true, host: form.host, command, isolation, unattended, max_runtime_ms };
  const choices: Sparse<LaunchChoices> = { ...commonChoices(form), agent, pull_request: form.publishes || undefined };
  if (form.after.length > 0) throw invalid(`only a task can build on ${form.after.join(", ")}`, "let it run as a task");
  if (form.isShell) return { spec, choices };
  if ((choices.checks || form.preset?.checks) && !form.publishes)
    throw invalid(
      "checks run when a task ends, and this session does not end",
      "let it run as a task, or remove the checks",
    );
  return { spec, choices: { ...choices, chat: form.mode === "chat", message: form.prompt.trim() } };
}

/** The choices that the folded part of the form hides, in a few words each. */
export function foldedChoices(form: LaunchForm, typed: Typed): string[] {
  const choices = [
    !form.isShell && form.cost && `up to $${form.cost.replace("$", "").trim()}`,
    form.minutes && `up to ${form.minutes} min`,
    form.isTask && form.attempts && `${form.attempts} attempts`,
    form.publishes && "pull request",
    !form.isShell && form.mode !== "task" && form.mode,
    typed.isolation && `isolation: ${ISOLATIONS[typed.isolation]?.toLowerCase()}`,
    form.isSandboxed && typed.unattended === false && "asks for permissions",
    form.checks.trim() && "checks",
    form.profile && `profile ${form.profile}`,
    typed.workspace && typed.workspace !== "UNSPECIFIED" && "own directory",
    form.name && `named ${form.name}`,
    form.host && `on ${form.host}`,
    !form.isShell && typed.command !== undefined && "own command",
  ];
  return choices.filter((choice) => typeof choice === "string" && choice !== "") as string[];
}
