// Says when a task's target branch has commits that its checks have not seen.

import type { Session } from "../../api/types";
import type { Item } from "../../state/live";
import { useQuery } from "../../state/query";
import { canUpdate } from "./offers";

const PAUSE_MS = 60_000;

export function MovedBase({ row, session }: { row: Item; session?: Session }) {
  const { base, branch } = session?.change ?? {};
  const applies = session && branch && base && row.stage !== "done" && canUpdate(row, session);
  const request = applies ? { project: row.project, tip_of: branch } : undefined;
  const tip = useQuery("ListBranches", request, { every: PAUSE_MS, after: base }).data?.tip;
  if (!tip || tip === base) return null;
  return (
    <p class="note waiting">
      <code>{branch}</code> has new commits that this change was not checked with. “Update from {branch}” merges them.
    </p>
  );
}
