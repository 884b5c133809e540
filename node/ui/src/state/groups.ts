// Rows by the status that the node gives them. Every list and count of tasks reads these groups.

import { computed } from "@preact/signals";
import type { BudgetKey, OverviewRow } from "../api/types";
import { loaded, rows, type Item } from "./live";
import { inMergeOrder } from "./merging";

export type Tone = "waiting" | "working" | "queued" | "resting" | "failed" | "good";

/** The node's stages. Work that waits in the queue is listed apart from work that runs. */
export const GROUPS = {
  needs_you: { label: "Needs you", short: "You", tone: "waiting" },
  working: { label: "Working", short: "Working", tone: "working" },
  queued: { label: "Queued", short: "Queued", tone: "queued" },
  review: { label: "Ready for review", short: "Review", tone: "good" },
  pull_request: { label: "In a pull request", short: "PR", tone: "queued" },
  done: { label: "Done", short: "Done", tone: "resting" },
} as const;

export type Group = keyof typeof GROUPS;

export const GROUP_NAMES = Object.keys(GROUPS) as Group[];

export function groupOf({ stage, is_queued }: OverviewRow): Group {
  // A stage that this page does not know must not look finished.
  if (!(stage in GROUPS)) return "needs_you";
  return stage === "working" && is_queued ? "queued" : (stage as Group);
}

export const kindOf = (row: OverviewRow): string => row.status_reason?.kind ?? "";

const byName = (a: Item, b: Item) => (a.order < b.order ? -1 : a.order > b.order ? 1 : 0);
const oldestFirst = (a: Item, b: Item) => a.active_at_unix_ms - b.active_at_unix_ms || byName(a, b);
const newestFirst = (a: Item, b: Item) => b.active_at_unix_ms - a.active_at_unix_ms || byName(a, b);

export function byGroup(items: Iterable<Item>): Record<Group, Item[]> {
  const groups: Record<Group, Item[]> = {
    needs_you: [],
    working: [],
    queued: [],
    review: [],
    pull_request: [],
    done: [],
  };
  for (const row of items) groups[groupOf(row)].push(row);
  return groups;
}

/** All rows, in the order of the list of tasks. */
export const sorted = computed(() => {
  const groups = byGroup(rows.value.values());
  // By time, those at work would change places all the time.
  return GROUP_NAMES.flatMap((name) =>
    name === "review" || name === "pull_request"
      ? inMergeOrder(groups[name])
      : groups[name].sort(name === "working" || name === "queued" ? byName : newestFirst),
  );
});

/** The rows that counts include. */
export const counted = computed(() => sorted.value.filter((row) => !row.is_archived));

/** Unlike the group `queued`, it also has the tasks that need a person to raise a budget. */
export const queue = computed(() =>
  counted.value.filter((row) => row.is_queued).sort((a, b) => b.priority - a.priority || oldestFirst(a, b)),
);

export const budgetId = ({ scope, period, unit }: BudgetKey): string => [scope, period, unit].join();

/** The tasks that each budget holds, by `budgetId`. */
export const heldByBudget = computed(() => {
  const held = new Map<string, Item[]>();
  for (const row of queue.value) {
    if (!row.held_by) continue;
    const id = budgetId(row.held_by);
    if (!held.has(id)) held.set(id, []);
    held.get(id)!.push(row);
  }
  return held;
});

/** `make up` leaves a shell running, which is no session. */
export const isNewFarm = computed(
  () => loaded.value && rows.value.size <= 1 && ![...rows.value.values()].some((row) => row.session),
);

/** Every word must occur; `host:NAME` and `project:NAME` mean the whole name. */
export function matcher(filter: string): (row: Item) => boolean {
  const tests = filter
    .toLowerCase()
    .split(/\s+/)
    .filter(Boolean)
    .map((word): ((row: Item) => boolean) => {
      const [, field, name] = /^(host|project):(.+)/.exec(word) ?? [];
      if (field === "host" || field === "project") return (row) => row[field].toLowerCase() === name;
      return (row) => row.words.includes(word);
    });
  return (row) => tests.every((test) => test(row));
}
