// What this person's inbox has: whose work it covers, and what they have dismissed.

import { computed, signal } from "@preact/signals";
import { counted, kindOf } from "./groups";
import { now, type Item } from "./live";
import { isDeveloper, me } from "./me";
import { asking, openQuestions } from "./questions";
import { store, stored } from "./storage";

const HOUR_MS = 3_600_000;
const RECENT_MS = 7 * 24 * HOUR_MS;

interface Choices {
  showsEverybody?: boolean;
  /** The version of each item, by the id of its row. */
  dismissed?: Record<string, string>;
}

const storageName = (): string => `inbox.${me.value?.name}`;
const writes = signal(0);
addEventListener("storage", () => writes.value++);

const storedChoices = computed(() => (writes.value, stored(storageName())));
const choices = computed((): Choices => {
  try {
    return JSON.parse(storedChoices.value ?? "{}") ?? {};
  } catch {
    return {};
  }
});

function choose(changes: Choices): void {
  store(storageName(), JSON.stringify({ ...choices.value, ...changes }));
  writes.value++;
}

export const showsEverybody = computed(() => Boolean(choices.value.showsEverybody));
export const setShowsEverybody = (showsEverybody: boolean): void => choose({ showsEverybody });

/** Work that no person has started, such as for an issue, is every developer's. */
export function isInScope(actor: string, project: string): boolean {
  const name = actor.replace(/^user\//, "");
  return showsEverybody.value || [me.value?.name, `${project}-bot`, "system"].includes(name);
}

/** Newest first. */
const items = computed(() =>
  counted.value
    .filter((row) => row.is_in_inbox && isDeveloper(row.project))
    .sort((a, b) => b.active_at_unix_ms - a.active_at_unix_ms),
);
/** By the hour, so that the lists are not made again every second. */
const recentSince = computed(() => Math.floor(now.value / HOUR_MS) * HOUR_MS - RECENT_MS);

/** What holds something up does not age. Without this limit, a new browser would begin with the farm's whole past. */
export const isOld = (row: Item): boolean =>
  !row.live &&
  !["plan", "pull_ready", "pull_stuck", "choice"].includes(kindOf(row)) &&
  row.active_at_unix_ms < recentSince.value;

/** Changes when there is something new to look at. */
function versionOf(row: Item): string {
  const { pull, runner, turns, active_at_unix_ms } = row;
  const kind = kindOf(row);
  if (kind === "pull_ready") return [kind, pull?.pushed, pull?.review].join();
  if (kind === "pull_stuck") return [kind, pull?.pushed, turns].join();
  // A restart keeps its runner, and can fail again before any turn.
  return [kind, runner, kind === "changes" ? turns : active_at_unix_ms].join();
}

const isDismissed = (row: Item): boolean => choices.value.dismissed?.[row.id] === versionOf(row);

/** These are shown with the questions, and cannot be dismissed. */
const QUESTION_KINDS = ["question", "terminal_dialog", "cost_limit", "no_progress", "usage_limit"];

export const inbox = computed(() => {
  const questions = openQuestions.value.filter(({ started_by, project }) => isInScope(started_by, project));
  /** They wait for an answer, but have no listed question. */
  const waiting: Item[] = [];
  const current: Item[] = [];
  const aside: Item[] = [];
  let ofOthers = openQuestions.value.length - questions.length;
  for (const row of items.value) {
    // Its question stands for it, unless no answer would reach it.
    if (asking.value.has(row.id) && kindOf(row) !== "host_lost") continue;
    const isAside = isDismissed(row) || isOld(row);
    if (!isInScope(row.created_by, row.project)) ofOthers += isAside ? 0 : 1;
    else if (QUESTION_KINDS.includes(kindOf(row))) waiting.push(row);
    else (isAside ? aside : current).push(row);
  }
  return { questions, waiting, current, aside, ofOthers };
});

export const inboxCount = computed(() => {
  const { questions, waiting, current } = inbox.value;
  return questions.length + waiting.length + current.length;
});

/** Also forgets the dismissals that hide nothing any more. */
export function setDismissed(changed: Item[], dismisses: boolean): void {
  const ids = new Set(changed.map(({ id }) => id));
  const rest = items.value.filter((row) => !ids.has(row.id) && !isOld(row) && isDismissed(row));
  const all = dismisses ? rest.concat(changed) : rest;
  choose({ dismissed: Object.fromEntries(all.map((row) => [row.id, versionOf(row)])) });
}
