// Which rows need a person, and for what. Questions are not among them: the node lists those itself.

import type { OverviewRow } from "../api/types";

const REVIEWS = ["changes", "pull", "choice"] as const;

export type NeedKind =
  (typeof REVIEWS)[number] | "stuck" | "answer" | "unfinished" | "update" | "attempts" | "budget" | "lost" | "failed";

export interface Need {
  kind: NeedKind;
  /** Of several attempts, the one that has ended last. */
  row: OverviewRow;
  /** Set while none of them is chosen. */
  attempts?: OverviewRow[];
  id: string;
  /** Changes when there is something new to look at. */
  version: string;
}

export const isReview = ({ kind }: Need): boolean => REVIEWS.some((review) => review === kind);
export const hasSucceeded = ({ outcome }: OverviewRow): boolean => outcome === "succeeded" || outcome === "accepted";

const isOpen = (row: OverviewRow): boolean => row.live || row.state === "storing";

function kindOf(row: OverviewRow): NeedKind | undefined {
  const { pull, state, outcome } = row;
  if (row.is_archived) return undefined;
  if (state === "lost") return "lost";
  if (pull?.state === "stuck") return "stuck";
  if (state === "parked" && /^budget: .* does not cover/.test(row.detail)) return "budget";
  if (pull?.state === "ready") return "pull";
  // The cluster is still at work on it, or it has ended on the forge.
  if (pull && pull.state !== "resting") return undefined;
  if (row.stage === "working" || row.stage === "done") return undefined;
  // The person who has ended a chat has seen its work.
  if (row.stage === "review") return hasSucceeded(row) ? "changes" : undefined;
  if (row.stage === "pull_request") return undefined;
  // A plain runner has no stage.
  if (!row.stage) return state === "failed" ? "failed" : undefined;
  // Whoever has killed a task knows of it, unlike of a time limit.
  if (outcome === "stopped" && /\((killed|closed while lost)\)$/.test(row.reason)) return undefined;
  switch (row.next) {
    // The node lists questions itself, and the predecessor of a skipped task is listed.
    case "inbox":
    case "":
      return undefined;
    case "answer":
    case "read_plan":
      return "answer";
    case "update":
      return "update";
    case "logs":
    case "allow":
      return "failed";
    default:
      return "unfinished";
  }
}

function versionOf(kind: NeedKind, { pull, runner, turns, active_at_unix_ms }: OverviewRow): string {
  if (kind === "pull") return [kind, pull!.pushed, pull!.review].join();
  if (kind === "stuck") return [kind, pull!.pushed, turns].join();
  // A restart keeps its runner, and can fail again before any turn.
  return [kind, runner, kind === "changes" ? turns : active_at_unix_ms].join();
}

/** Attempts that have all ended without a choice are one need. */
function needOfAttempts(id: string, attempts: OverviewRow[]): Need | undefined {
  if (attempts.some((row) => row.chosen || isOpen(row)) || attempts.every((row) => row.is_archived)) return undefined;
  const kind = attempts.some(hasSucceeded) ? "choice" : attempts.some(kindOf) ? "attempts" : undefined;
  const row = attempts.reduce((last, row) => (row.active_at_unix_ms > last.active_at_unix_ms ? row : last));
  return kind && { kind, row, attempts, id, version: versionOf(kind, row) };
}

/** Newest first. */
export function needsOf(rows: ReadonlyMap<string, OverviewRow>): Need[] {
  const groups = new Map<string, OverviewRow[]>();
  const handedOn = new Set<string>();
  const needs: Need[] = [];
  for (const row of rows.values()) {
    const { id, attempt_group: group, builds_on = [] } = row;
    // What a predecessor has done since then is in no successor.
    for (const other of builds_on)
      if ((rows.get(other)?.active_at_unix_ms ?? 0) <= row.active_at_unix_ms) handedOn.add(other);
    // The session that has started it reads its result.
    if (!row.live && !row.pull && rows.get(row.parent)?.live) continue;
    if (group) groups.set(group, [...(groups.get(group) ?? []), row]);
    const kind = group && !row.chosen && !row.live ? undefined : kindOf(row);
    if (kind) needs.push({ kind, row, id, version: versionOf(kind, row) });
  }
  return needs
    .filter(({ kind, id }) => kind !== "changes" || !handedOn.has(id))
    .concat([...groups].flatMap(([id, attempts]) => needOfAttempts(id, attempts) ?? []))
    .sort((a, b) => b.row.active_at_unix_ms - a.row.active_at_unix_ms);
}
