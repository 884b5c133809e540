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
  ResolveLaunchResponse,
  RunnerSpec,
} from "../../api/types";
import { joinCommand } from "../../format";
import type { Resolution } from "./resolution";
import { isSandboxed, levelOf } from "./isolation";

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
export type Typed = Partial<typeof TEXTS & { plans: boolean; publishes: boolean; unattended: boolean }>;

export interface LaunchForm extends Required<Typed> {
  isShell: boolean;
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
  const chosen = typed.workspace ?? (project && !hasRepository && isHome(project.path) ? "SCRATCH" : "UNSPECIFIED");
  const workspace = hasRepository && chosen === "WORKTREE" ? "UNSPECIFIED" : chosen;
  const hasBranch = hasRepository && workspace !== "SCRATCH";
  const mayPublish = hasBranch && connected.includes(project?.name ?? "");
  const publishes = Boolean(preset?.pull_request || (mayPublish && typed.publishes));
  return {
    ...TEXTS,
    ...typed,
    preset,
    agent,
    isShell: agent === SHELL.agent,
    command: typed.command ?? (typed.agent === SHELL.agent ? "" : joinCommand(shown?.command ?? [])),
    mode: typed.mode ?? "task",
    model: (agent !== SHELL.agent && typed.model) || "",
    hasRepository,
    workspace,
    hasBranch,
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

const invalid = (what: string, next: string): Failure => new Failure(what, next, "INVALID_ARGUMENT");

/** A positive number as people type it, with a decimal point or comma. Absent if the field is empty. */
function amountOf(text: string, what: string, example: string): number | undefined {
  const digits = text.replace(/^\s*\$?|\s+$/g, "");
  if (!digits) return undefined;
  const amount = /^\d{1,7}([.,]\d{1,2})?$/.test(digits) ? Number(digits.replace(",", ".")) : 0;
  if (amount === 0) throw invalid(`the ${what} is not a positive number`, `write it like ${example}`);
  return amount;
}

/** In millionths of a dollar. */
export function costLimitOf(text: string): number | undefined {
  const amount = amountOf(text, "cost limit", "5 or 2.50");
  return amount && Math.round(amount * 1e6);
}

export function launchOf(form: LaunchForm, resolved: ResolveLaunchResponse): Sparse<LaunchRunnersRequest> {
  const { agent, command, isolation, unattended } = resolved;
  const { mode, publishes } = form;
  const [branch, prompt] = [form.branch.trim(), form.prompt.trim()];
  const commands = form.checks
    .split("\n")
    .map((line) => line.trim())
    .filter(Boolean);
  const minutes = amountOf(form.minutes, "time limit", "90");
  const max_runtime_ms = minutes && Math.round(minutes * 60_000);
  const micro_usd = form.isShell ? undefined : costLimitOf(form.cost);
  const spec: Sparse<RunnerSpec> = { tty: true, host: form.host, command, isolation, unattended, max_runtime_ms };
  const choices: Sparse<LaunchChoices> = {
    agent,
    workspace: `WORKSPACE_${form.workspace}` as LaunchChoices["workspace"],
    profile: form.profile || undefined,
    branch: branch || undefined,
    checks: commands.length > 0 ? { commands } : undefined,
    pull_request: publishes || undefined,
    model: form.model.trim() || undefined,
    cost_limit: micro_usd ? { micro_usd } : undefined,
  };
  if (form.isShell) return { spec, choices };
  if (mode === "task") {
    if (!prompt) throw invalid("a task needs to be told what to do", "write that, or let it run as a chat");
    const attempts = form.attempts ? { attempts: Array.from({ length: Number(form.attempts) }, () => ({})) } : {};
    return {
      spec: { ...spec, tty: false },
      choices: { ...choices, ...attempts, task: prompt, plan: form.plans || undefined },
    };
  }
  if ((choices.checks || form.preset?.checks) && !publishes)
    throw invalid(
      "checks run when a task ends, and this session does not end",
      "let it run as a task, or remove the checks",
    );
  return { spec, choices: { ...choices, chat: mode === "chat", message: prompt } };
}
