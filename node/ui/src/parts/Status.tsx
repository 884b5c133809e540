// Shows the status that the node gives a row.

import type { OverviewRow } from "../api/types";
import { number } from "../format";
import { GROUP_NAMES, groupOf, GROUPS, kindOf, type Group, type Tone } from "../state/groups";
import type { Item } from "../state/live";
import { withControls } from "../text/commands";
import { plain } from "../text/plain";
import { Badge } from "./small";

const FAILURE_KINDS = ["failed", "checks_failed", "key", "update_failed", "unstored", "attempts_failed", "host_lost"];

/** For these reasons, the agent's last sentence or its question says more than the reason's text. */
const EVIDENT_KINDS = [
  "question",
  "terminal_dialog",
  "changes",
  "chat",
  "no_changes",
  "pull_open",
  "pull_ready",
  "merged",
  "archived",
];

const STATE_WORDS: Record<string, string> = { terminated: "ended", resting: "ended", throttled: "delayed" };

export const toneOf = (row: OverviewRow): Tone =>
  row.stage === "needs_you" && FAILURE_KINDS.includes(kindOf(row)) ? "failed" : GROUPS[groupOf(row)].tone;

/** The text of its reason; empty if that adds nothing to its stage. */
export const reasonOf = (row: OverviewRow): string =>
  EVIDENT_KINDS.includes(kindOf(row)) ? "" : (row.status_reason?.text ?? "");

/** One line for a list. A plain runner's is an error, and a question names a command, so neither is Markdown. */
export function summaryOf(row: OverviewRow): string {
  const reason = reasonOf(row);
  const text = reason.includes("`stratavore ") ? withControls(reason) : reason || row.detail;
  return row.session && row.state !== "waiting" ? plain(text) : text;
}

/** Why it needs a person, or else what its process does. */
export function labelOf(row: OverviewRow): string {
  const group = groupOf(row);
  if (group === "needs_you") return kindOf(row).replaceAll("_", " ") || "needs you";
  return group === "queued" ? "queued" : (STATE_WORDS[row.state] ?? row.state);
}

export function StatusBadge({ row }: { row: OverviewRow }) {
  return <Badge tone={toneOf(row)}>{labelOf(row)}</Badge>;
}

interface CountsProps {
  groups: Partial<Record<Group, Item[]>>;
  project?: string;
}

/** How many tasks each group has, with links to exactly those. */
export function Counts({ groups, project }: CountsProps) {
  const scope = project ? `q=project:${project}&` : "";
  return (
    <p class="chips counts">
      {GROUP_NAMES.filter((name) => groups[name]?.length).map((name) => (
        <a key={name} class={`badge ${GROUPS[name].tone}`} href={`#/sessions?${scope}stage=${name}`}>
          {number(groups[name]!.length)} {GROUPS[name].label.toLowerCase()}
        </a>
      ))}
    </p>
  );
}
