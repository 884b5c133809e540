// Reads the summary of a session's whole change.

import type { CheckReport, Session } from "../../api/types";

export const isOutdated = (session?: Session): boolean => session?.change?.checks === "outdated";

/** The result of the checks on its newest files. */
export const checksOf = (session?: Session): CheckReport | undefined =>
  isOutdated(session) ? undefined : session?.change?.report;

/** Whether the cluster advises the action of this kind. */
export const advises = (session: Session | undefined, kind: string): boolean =>
  session?.next.some((action) => action.kind === kind) ?? false;

/** Whether it has failed for a key that is missing or refused. Only the reason says that one is missing. */
export const needsKey = ({ result }: Session): boolean =>
  result?.report?.cause === "key" || Boolean(result?.reason.includes("stratavore secrets set"));
