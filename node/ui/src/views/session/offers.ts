// What a person can do with a session now. The node's advice comes first.

import type { Session } from "../../api/types";
import { kindOf } from "../../state/groups";
import type { Item } from "../../state/live";
import { advises, needsKey } from "./change";

export type Offer =
  | "stop"
  | "unpause"
  | "edit"
  | "key"
  | "repository"
  | "build"
  | "setup"
  | "budgets"
  | "hosts"
  | "approve"
  | "continue"
  | "retry"
  | "accept"
  | "output"
  | "check"
  | "update"
  | "publish"
  | "forge"
  | "resume"
  | "download"
  | "archive"
  | "restore"
  | "delete";

/** For each kind of action in `Session.next` that has a button. */
const ADVISED: Record<string, Offer> = {
  budgets: "budgets",
  hosts: "hosts",
  set_up: "setup",
  approve: "approve",
  answer: "continue",
  continue: "continue",
  fresh: "continue",
  other_model: "retry",
  rerun: "resume",
  accept: "accept",
  logs: "output",
  check: "check",
  update: "update",
  publish: "publish",
  pull_request: "forge",
};

export const hasOpenPull = ({ pull }: Item): boolean => Boolean(pull && !["merged", "closed"].includes(pull.state));

/** The project's repository is the only source that the page can update from. */
export const canUpdate = (row: Item, { spec, result }: Session): boolean =>
  Boolean(!row.live && !hasOpenPull(row) && spec?.session?.repository && result && row.files_changed > 0);

export function offersOf(row: Item, session: Session | undefined, hasForge: boolean): Offer[] {
  const isPaused = kindOf(row) === "paused";
  if (!session) return isPaused ? ["unpause", "stop"] : [row.live ? "stop" : "resume"];
  const own = session.spec?.session;
  const hasEnded = !row.live;
  const isTask = hasEnded && own?.agent !== "command" && own?.mode === "task";
  const advised = session.next.flatMap(({ kind }) => ADVISED[kind] ?? []);
  const hasNotBegun = isTask && row.outcome === "failed" && !session.summary?.own_id;
  const isDone = row.pull?.state === "merged" && !session.change?.has_unmerged_work;
  const conditions: [Offer, unknown][] = [
    ["restore", row.is_archived],
    ["unpause", isPaused],
    ["key", hasEnded && needsKey(session)],
    ["edit", hasNotBegun && own?.prompt],
    ["repository", hasNotBegun && own?.repository && !needsKey(session)],
    ...advised.map((offer): [Offer, unknown] => [
      offer,
      offer === "forge" ? row.pull?.url : hasEnded || ["publish", "budgets", "hosts", "setup"].includes(offer),
    ]),
    ["stop", row.live],
    ["check", hasEnded && !isDone && !row.has_plan && ["outdated", "missing"].includes(session.change?.checks ?? "")],
    ["forge", isDone && row.pull?.url],
    ["publish", hasForge && !isDone && !hasOpenPull(row) && row.files_changed > 0],
    ["update", !isDone && canUpdate(row, session)],
    ["build", own?.mode === "task" && hasOpenPull(row)],
    // Within a turn, the files may be half edited or have conflict markers.
    ["download", (hasEnded || row.state === "idle") && row.files_changed > 0],
    ["archive", hasEnded && !row.is_archived],
    ["retry", isTask],
    ["resume", hasEnded && !row.has_plan && !advised.includes("continue")],
    ["edit", isTask && own?.prompt && !advises(session, "approve")],
    ["delete", hasEnded],
  ];
  const offers = new Set(conditions.flatMap(([offer, applies]) => (applies ? [offer] : [])));
  // Only the chosen attempt is published.
  if (kindOf(row) === "rejected") offers.delete("publish");
  return [...offers];
}
