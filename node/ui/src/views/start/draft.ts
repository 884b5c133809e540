// The form for a new task as one value. A draft, and a retry of what was started, have all of it or nothing.

import { fieldText } from "../../amounts";
import type { Session } from "../../api/types";
import { joinCommand } from "../../format";
import { imagesIn, withoutImages } from "../../images/marks";
import { kept, type Kept } from "../../state/kept";
import { rows, type Item } from "../../state/live";
import { go } from "../../state/route";
import { levelOf } from "./isolation";
import { SHELL, type Typed } from "./launchForm";

const STARTED_MAX = 30;

export interface Draft extends Typed {
  images?: string[];
  /** The id of the task that this is another try of. */
  retries?: string;
  /** That task stays in the lists. */
  keepsEarlier?: boolean;
  /** The person wants nothing of that task but what the form shows. */
  inheritsNothing?: boolean;
}

/** The task from which the node adds all that the form has no field for. */
export function retryOf({ retries = "", inheritsNothing, project, mode = "task", agent }: Draft): string | undefined {
  const isTask = mode === "task" && agent !== SHELL.agent;
  return isTask && !inheritsNothing && project && rows.value.get(retries)?.project === project ? retries : undefined;
}

/** A retry has a `slot` of its own, so that it never mixes with another draft. */
export function draftOf(slot: string): Kept<Draft> {
  const draft = kept<Draft>(`draft/${slot}`, {});
  // Release 0.6.0 kept only these two.
  const [prompt, images] = [kept("new/prompt", ""), kept<string[]>("new/images", [])];
  if (!slot && (prompt.read() || images.read().length > 0)) {
    draft.change((now) => ({ ...now, prompt: prompt.read(), images: images.read() }));
    prompt.change(() => "");
    images.change(() => []);
  }
  return draft;
}

/** The checks that the last task of this project was given. */
export const lastChecks = (project: string): Kept<string> => kept(`checks/${project}`, "");

const started = () => kept<{ ids: string[]; draft: Draft }[]>("started", []);

export const rememberStarted = (ids: string[], draft: Draft): void =>
  started().change((all) => [...all, { ids, draft }].slice(-STARTED_MAX));

/** A launch writes `--model=NAME`, and a person's own command may have `--model NAME`. */
function splitModel(command: string[]): [model: string, rest: string[]] {
  const words = command.flatMap((word) => (word.startsWith("--model=") ? ["--model", word.slice(8)] : [word]));
  const at = words.indexOf("--model");
  return at < 0 ? ["", words] : [words[at + 1] ?? "", words.toSpliced(at, 2)];
}

/** For a task that was started elsewhere. */
function draftFromSpec(session: Session): Draft {
  const { id, project, spec, after } = session;
  const own = spec?.session;
  const words = spec?.command ?? [];
  const request = own?.prompt || session.request || own?.message || "";
  const [model, command] = splitModel(words.at(-2) === "--" ? words.slice(0, -2) : words);
  const { branch = "", base_branch } = own?.repository ?? {};
  const group = rows.value.get(id)?.attempt_group;
  const attempts = group ? [...rows.value.values()].filter((row) => row.attempt_group === group).length : 1;
  return {
    project,
    prompt: withoutImages(request),
    images: imagesIn(request),
    agent: own?.program || undefined,
    command: command.length > 1 ? joinCommand(command) : undefined,
    mode: own?.mode || undefined,
    model,
    branch: own?.target ?? (branch === base_branch ? "" : branch),
    after,
    profile: own?.profile ?? "",
    checks: own?.checks?.commands.join("\n") ?? "",
    cost: fieldText(own?.cost_limit?.micro_usd, 1e6),
    minutes: fieldText(spec?.max_runtime_ms, 60_000),
    attempts: attempts > 1 ? String(attempts) : "",
    isolation: spec && levelOf(spec.isolation),
    unattended: spec?.unattended,
    workspace: /SCRATCH|WORKTREE/.exec(own?.workspace ?? "")?.[0],
    host: spec?.host,
    plans: session.was_asked_to_plan,
    publishes: Boolean(own?.publishing) || session.publishes_if_chosen,
  };
}

function open(slot: string, how: (begun?: Draft) => Draft): void {
  draftOf(slot).change((now) => how(now.project === undefined ? undefined : now));
  go(`#/new?draft=${slot}`);
}

/** Opens the form with all that the task was started with, or with the edit of it that the person has begun. */
export function editAndRetry(session: Session, edit = (draft: Draft): Draft => draft): void {
  const typed = started()
    .read()
    .find(({ ids }) => ids.includes(session.id))?.draft;
  const original = {
    ...(typed ?? draftFromSpec(session)),
    retries: session.id,
    keepsEarlier: undefined,
    inheritsNothing: undefined,
  };
  open(`retry-${session.id}`, (begun) => edit(begun ?? original));
}

/** Opens the form for a task whose pull request goes on top of this one's. */
export function buildOn({ id, project, name, attempt_of }: Item): void {
  open(`on-${id}`, (begun) => begun ?? { project, after: [attempt_of || name], publishes: true });
}
