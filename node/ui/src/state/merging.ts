// What helps to merge many changes in one sitting: their order, and which are behind their target.

import { signal } from "@preact/signals";
import { useEffect } from "preact/hooks";
import { call } from "../api/http";
import { rows, visible, type Item } from "./live";
import { isDeveloper } from "./me";

const TIPS_MS = 60_000;
/** Each costs the forge a request. */
const TARGETS_MAX = 20;
const DEPTH_MAX = 8;

/** Lower for what can be merged with less work. */
function effortOf({ overlaps, proof, pull }: Item): number {
  if (overlaps.some(({ session }) => !session)) return 3;
  if (proof === "needs_review" || (pull && pull.state !== "ready")) return 2;
  return overlaps.length > 0 ? 1 : 0;
}

/** The easiest first, and among equals the oldest. */
export function inMergeOrder(items: Item[]): Item[] {
  const sorted = items.toSorted((a, b) => effortOf(a) - effortOf(b) || a.active_at_unix_ms - b.active_at_unix_ms);
  return inStackOrder(sorted, (row) => row.stacked_on);
}

/** Each is followed by those that are stacked on it. Otherwise the order stays. */
export function inStackOrder<T extends { id: string }>(sorted: T[], below: (row: T) => string | undefined): T[] {
  const ids = new Set(sorted.map(({ id }) => id));
  const above = new Map<string, T[]>();
  for (const row of sorted) {
    const parent = ids.has(below(row)!) ? below(row)! : "";
    (above.get(parent) ?? above.set(parent, []).get(parent)!).push(row);
  }
  const stackOn = (id: string): T[] => above.get(id)?.flatMap((row) => [row, ...stackOn(row.id)]) ?? [];
  // Rows of different ages could form a circle, and must still be listed.
  return [...new Set([...stackOn(""), ...sorted])];
}

export const parentOf = (row: { stacked_on?: string }): Item | undefined => rows.value.get(row.stacked_on ?? "");

/** How many open tasks are below it in its stack. */
export function depthOf(row: Item): number {
  let depth = 0;
  for (let parent = parentOf(row); parent && depth < DEPTH_MAX; parent = parentOf(parent)) depth++;
  return depth;
}

/** The newest commit of each target branch, as far as its forge has said. */
const tips = signal<Record<string, string | undefined>>({});

const targetOf = (row: Item): string =>
  row.base && row.target && !row.live && ["review", "pull_request"].includes(row.stage) && isDeveloper(row.project)
    ? `${row.project} ${row.target}`
    : "";

export function isBehind(row: Item): boolean {
  const tip = tips.value[targetOf(row)];
  return Boolean(tip) && tip !== row.base;
}

export function useTips(items: Item[]): void {
  const targets = [...new Set(items.map(targetOf))].filter(Boolean).slice(0, TARGETS_MAX);
  // A base that is new can be newer than the known tip.
  const bases = [...new Set(items.map(({ base }) => base))].sort().join();
  useEffect(() => {
    if (!visible.value) return;
    const abort = new AbortController();
    const read = async () => {
      for (const target of targets) {
        const [project, tip_of] = target.split(" ");
        const answer = await call("ListBranches", { project, tip_of }, { signal: abort.signal }).catch(() => undefined);
        if (abort.signal.aborted) return;
        tips.value = { ...tips.value, [target]: answer?.tip };
      }
    };
    read();
    const timer = setInterval(read, TIPS_MS);
    return () => (clearInterval(timer), abort.abort());
  }, [targets.toSorted().join(), bases, visible.value]);
}
