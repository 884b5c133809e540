// A task's cost limit, which outlasts its run.

import type { Session } from "../../api/types";
import { useQuery } from "../../state/query";

/** In millionths of a dollar; `null` if it has none, and absent while that is not known. */
export function useCostLimit(session?: Session): number | null | undefined {
  const scope = `session:${session?.id}`;
  // Only a live session names its limit.
  const { data } = useQuery("ListBudgets", session && !session.live ? { scope } : undefined, { topics: ["budget"] });
  if (session?.live) return session.cost_limit_micro_usd ?? null;
  const own = data?.budgets.find((it) => it.scope === scope && it.period === "total" && it.unit === "micro_usd");
  return data && (own?.amount ?? null);
}
