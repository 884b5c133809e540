// What a task was started with, so that it can be edited and started again.

import type { Session } from "../../api/types";
import { imagesIn, withoutImages } from "../../images/marks";
import { kept } from "../../state/kept";
import { go } from "../../state/route";
import type { Typed } from "./launchForm";

export const draftPrompt = () => kept("new/prompt", "");
export const draftImages = () => kept<string[]>("new/images", []);

let choices: Typed | undefined;

/** The choices for the form that opens now, if it is for another try. */
export function takeEarlierChoices(): Typed | undefined {
  const taken = choices;
  choices = undefined;
  return taken;
}

/** A launch writes `--model=NAME`, and a person's own command may have `--model NAME`. */
function modelOf(command: string[]): string {
  const words = command.flatMap((word) => (word.startsWith("--model=") ? ["--model", word.slice(8)] : [word]));
  const at = words.indexOf("--model");
  return (at >= 0 && words[at + 1]) || "";
}

/** Opens the form with the session's request. A draft that the person has begun stays below it. */
export function editAndRetry({ project, spec }: Session, changes: Typed = {}): void {
  const own = spec?.session;
  const request = own?.prompt || own?.message || "";
  const words = withoutImages(request);
  draftPrompt().change((draft) => (draft.includes(words) ? draft : `${words}\n\n${draft}`.trim()));
  draftImages().change((draft) => [...new Set([...imagesIn(request), ...draft])]);
  choices = {
    project,
    agent: own?.program || undefined,
    mode: own?.mode || undefined,
    model: modelOf(spec?.command ?? []),
    branch: own?.repository?.branch ?? "",
    profile: own?.profile ?? "",
    checks: own?.profile ? "" : (own?.checks?.commands.join("\n") ?? ""),
    cost: own?.cost_limit ? (own.cost_limit.micro_usd / 1e6).toFixed(2) : "",
    plans: own?.plan ?? false,
    publishes: Boolean(own?.publishing),
    ...changes,
  };
  go("#/new");
}
