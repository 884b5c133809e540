// What this person's inbox has: whose work it covers, and what they have dismissed.

import { computed, signal } from "@preact/signals";
import { now, rows } from "./live";
import { isDeveloper, me } from "./me";
import { needsOf, type Need } from "./needs";
import { openQuestions } from "./questions";
import { store, stored } from "./storage";

const HOUR_MS = 3_600_000;
const RECENT_MS = 7 * 24 * HOUR_MS;

interface Choices {
  showsEverybody?: boolean;
  /** The version of each need, by its id. */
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

const needs = computed(() => needsOf(rows.value).filter(({ row }) => isDeveloper(row.project)));
/** By the hour, so that the lists are not made again every second. */
const recentSince = computed(() => Math.floor(now.value / HOUR_MS) * HOUR_MS - RECENT_MS);

/** What holds something up does not age. Without this limit, a new browser would begin with the farm's whole past. */
export const isOld = ({ kind, row }: Need): boolean =>
  !row.live &&
  !row.has_plan &&
  !["pull", "stuck", "choice"].includes(kind) &&
  row.active_at_unix_ms < recentSince.value;

export const inbox = computed(() => {
  const questions = openQuestions.value.filter(({ started_by, project }) => isInScope(started_by, project));
  const asking = new Set(openQuestions.value.map(({ session }) => session));
  const current: Need[] = [];
  const aside: Need[] = [];
  let ofOthers = openQuestions.value.length - questions.length;
  for (const need of needs.value) {
    if (asking.has(need.id) && need.kind !== "lost") continue;
    const isAside = choices.value.dismissed?.[need.id] === need.version || isOld(need);
    if (isInScope(need.row.created_by, need.row.project)) (isAside ? aside : current).push(need);
    else if (!isAside) ofOthers++;
  }
  return { questions, current, aside, ofOthers };
});

export const inboxCount = computed(() => inbox.value.questions.length + inbox.value.current.length);

/** Also forgets the dismissals that hide nothing any more. */
export function setDismissed(changed: Need[], isDismissed: boolean): void {
  const ids = new Set(changed.map(({ id }) => id));
  const rest = needs.value.filter(
    (need) => !ids.has(need.id) && !isOld(need) && choices.value.dismissed?.[need.id] === need.version,
  );
  const all = isDismissed ? rest.concat(changed) : rest;
  choose({ dismissed: Object.fromEntries(all.map(({ id, version }) => [id, version])) });
}
