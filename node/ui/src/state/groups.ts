// Rows by what they mean to a person.

import { computed } from "@preact/signals";
import { loaded, rows, type Item } from "./live";
import { openQuestions } from "./questions";

/** What its process is doing. */
export const GROUPS = {
  waiting: "Waiting for you",
  working: "Working",
  queued: "Queued",
  resting: "Idle or ended",
  failed: "Failed",
} as const;

export type Group = keyof typeof GROUPS;

/** How far its work has got, with the colour of each stage. */
export const STAGES = {
  needs_you: { label: "Needs you", short: "You", tone: "waiting" },
  working: { label: "Working", short: "Working", tone: "working" },
  review: { label: "Ready for review", short: "Review", tone: "good" },
  pull_request: { label: "In a pull request", short: "PR", tone: "queued" },
  done: { label: "Done", short: "Done", tone: "resting" },
} as const;

export type Stage = keyof typeof STAGES;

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

/** The node gives the stage of a session. A plain runner has none. */
export function stageOf(row: Item): Stage {
  const group = groupOf(row);
  if (group === "waiting" || row.state === "lost") return "needs_you";
  if (row.stage in STAGES) return row.stage as Stage;
  return group === "failed" ? "needs_you" : row.live ? "working" : "done";
}

const byName = (a: Item, b: Item) => (a.order < b.order ? -1 : a.order > b.order ? 1 : 0);
const oldestFirst = (a: Item, b: Item) => a.active_at_unix_ms - b.active_at_unix_ms || byName(a, b);
const newestFirst = (a: Item, b: Item) => b.active_at_unix_ms - a.active_at_unix_ms || byName(a, b);

export const grouped = computed(() => {
  const groups: Record<Group, Item[]> = { waiting: [], working: [], queued: [], resting: [], failed: [] };
  for (const row of rows.value.values()) groups[groupOf(row)].push(row);
  groups.waiting.sort(oldestFirst);
  groups.working.sort(byName);
  groups.queued.sort((a, b) => b.priority - a.priority || oldestFirst(a, b));
  return groups;
});

export const staged = computed(() => {
  const stages: Record<Stage, Item[]> = { needs_you: [], working: [], review: [], pull_request: [], done: [] };
  for (const row of rows.value.values()) stages[stageOf(row)].push(row);
  // By time, those at work would change places all the time.
  for (const [stage, items] of Object.entries(stages)) items.sort(stage === "working" ? byName : newestFirst);
  return stages;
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
