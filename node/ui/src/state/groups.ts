// Rows by what they mean to a person.

import { computed } from "@preact/signals";
import { loaded, rows, type Item } from "./live";
import { openQuestions } from "./questions";

export const GROUPS = {
  waiting: "Waiting for you",
  working: "Working",
  queued: "Queued",
  resting: "Idle or resting",
  failed: "Failed",
} as const;

export type Group = keyof typeof GROUPS;

const OF_STATE: Record<string, Group> = {
  waiting: "waiting",
  pending: "queued",
  parked: "queued",
  idle: "resting",
  resting: "resting",
  paused: "resting",
  terminated: "resting",
  failed: "failed",
  lost: "failed",
};

const asking = computed(() => new Set(openQuestions.value.map((question) => question.session)));

/** A question is known a moment before the state of its session says so. */
export const stateOf = (row: Item) => (asking.value.has(row.id) && row.state !== "lost" ? "waiting" : row.state);

export const groupOf = (row: Item): Group => OF_STATE[stateOf(row)] ?? "working";

const byName = (a: Item, b: Item) => (a.order < b.order ? -1 : a.order > b.order ? 1 : 0);
const oldestFirst = (a: Item, b: Item) => a.active_at_unix_ms - b.active_at_unix_ms || byName(a, b);
const newestFirst = (a: Item, b: Item) => b.active_at_unix_ms - a.active_at_unix_ms || byName(a, b);

export const grouped = computed(() => {
  const groups: Record<Group, Item[]> = { waiting: [], working: [], queued: [], resting: [], failed: [] };
  for (const row of rows.value.values()) groups[groupOf(row)].push(row);
  groups.waiting.sort(oldestFirst);
  // By time these would change places all the time.
  groups.working.sort(byName);
  groups.queued.sort((a, b) => b.priority - a.priority || oldestFirst(a, b));
  groups.resting.sort(newestFirst);
  groups.failed.sort(newestFirst);
  return groups;
});

/** `make up` leaves a shell running, which is no session. */
export const isNewFarm = computed(
  () => loaded.value && rows.value.size <= 1 && ![...rows.value.values()].some((row) => row.session),
);

/** Every word must occur; `host:NAME` and `project:NAME` mean the whole name. */
export function matcher(filter: string): (row: Item) => boolean {
  const words = filter
    .toLowerCase()
    .split(/\s+/)
    .filter(Boolean)
    .map((word) => (/^(host|project):./.test(word) ? `${word} ` : word));
  return (row) => words.every((word) => row.words.includes(word));
}
