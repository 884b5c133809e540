// The form for a new task as one value. A draft, and a retry of what was started, have all of it or nothing.

import { fieldText } from "../../amounts";
import type { Session } from "../../api/types";
import { joinCommand } from "../../format";
import { imagesIn, withoutImages } from "../../images/marks";
import { kept, type Kept } from "../../state/kept";
import { rows, type Item } from "../../state/live";
import { go } from "../../state/route";
import { levelOf } from "./isolation";
import type { Typed } from "./launchForm";

const STARTED_MAX = 30;

export interface Draft extends Typed {
  images?: string[];
  /** The id of the task that this is another try of. */
  retries?: string;
  /** That task stays in the lists. */
  keepsEarlier?: boolean;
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
function draftFromSpec({ id, project, spec, request: stored, after }: Session): Draft {
  const own = spec?.session;
  const request = own?.prompt || stored || own?.message || "";
  const words = spec?.command ?? [];
  const [model, command] = splitModel(words.at(-2) === "--" ? words.slice(0, -2) : words);
  const group = rows.value.get(id)?.attempt_group;
  const attempts = group ? [...rows.value.values()].filter((row) => row.attempt_group === group).length : 1;
  return {
    project,
    prompt: withoutImages(request),
    images: imagesIn(request),
    agent: own?.program || undefined,
    command: command.length > 1 && !own?.profile ? joinCommand(command) : undefined,
    mode: own?.mode || undefined,
    model,
    branch: own?.repository?.branch ?? "",
    after: after.length === 1 ? after[0] : undefined,
    profile: own?.profile ?? "",
    checks: own?.profile ? "" : (own?.checks?.commands.join("\n") ?? ""),
    cost: own?.cost_limit?.from_file ? "" : fieldText(own?.cost_limit?.micro_usd, 1e6),
    minutes: fieldText(spec?.max_runtime_ms, 60_000),
    attempts: attempts > 1 ? String(attempts) : "",
    isolation: spec && levelOf(spec.isolation),
    unattended: spec?.unattended,
    workspace: own?.workspace === "WORKSPACE_SCRATCH" ? "SCRATCH" : undefined,
    host: spec?.host,
    plans: own?.plan ?? false,
    publishes: Boolean(own?.publishing),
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
  const original = { ...(typed ?? draftFromSpec(session)), retries: session.id, keepsEarlier: undefined };
  open(`retry-${session.id}`, (begun) => edit(begun ?? original));
}

/** Opens the form for a task whose pull request goes on top of this one's. */
export function buildOn({ id, project, name, attempt_of }: Item): void {
  open(`on-${id}`, (begun) => begun ?? { project, after: attempt_of || name, publishes: true });
}
