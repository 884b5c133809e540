// Reads the summary of a session's whole change.

import type { Sparse } from "../../api/http";
import type { CheckReport, ContinueTaskRequest, Session } from "../../api/types";

export const isOutdated = (session?: Session): boolean => session?.change?.checks === "outdated";

/** The result of the checks on its newest files. */
export const checksOf = (session?: Session): CheckReport | undefined =>
  isOutdated(session) ? undefined : session?.change?.report;

/** Whether the cluster advises the action of this kind. */
export const advises = (session: Session | undefined, kind: string): boolean =>
  session?.next.some((action) => action.kind === kind) ?? false;

/** Whether it has failed for a model key that is missing or refused. */
export const needsKey = (session: Session): boolean => session.status_reason?.kind === "key";

/** The purpose for `ContinueTask` with which an ended session keeps its mode. Without one, a chat would go on as a task. */
export const inOwnMode = ({ spec, summary }: Session): Sparse<ContinueTaskRequest> =>
  spec?.session?.mode === "task" || summary?.task ? {} : { interactive: {} };

/** Opens the dialog with a project's URL and git token. */
export const repositoryAddress = (project: string): string => `#/projects/${project}?edit=1`;
