// Asks the node what the person's choices come to. Nothing starts until the form shows the answer to the present choices.

import { useRef } from "preact/hooks";
import { call, Failure, type Sparse } from "../../api/http";
import type { Project, ResolveLaunchRequest, ResolveLaunchResponse } from "../../api/types";
import { splitCommand } from "../../format";
import { useQuery } from "../../state/query";
import { retryOf, type Draft } from "./draft";
import { isolationOf } from "./isolation";
import { SHELL, type Typed } from "./launchForm";

const BAD_COMMAND = new Failure(
  "the command is empty, or has a quote that is not closed",
  "correct it under More options",
  "INVALID_ARGUMENT",
);

export interface Resolution {
  /** The last answer, which keeps the form still while the next is on its way. */
  shown?: ResolveLaunchResponse;
  isCurrent: boolean;
  failure?: Failure;
  /** Asks once more just before a launch, and fails unless that comes to what the person has seen. */
  confirm(project: string): Promise<ResolveLaunchResponse>;
}

/** Empty leaves it to the node. Absent if what was typed is no command. */
function commandOf({ agent, command }: Typed, project?: Project): string[] | undefined {
  if (agent === SHELL.agent) {
    // An empty command means the project's, and only without one the host's shell.
    const line = command?.trim() || (project?.command.length ? 'exec "${SHELL:-sh}"' : "");
    return line ? ["sh", "-c", line] : [];
  }
  if (command === undefined) return [];
  return command.trim() ? splitCommand(command) : undefined;
}

/** All new projects have the same defaults, so the form need not wait for a name. */
function unusedName(projects: Project[]): string {
  for (let number = 1; ; number++) if (!projects.some(({ name }) => name === `new-${number}`)) return `new-${number}`;
}

const launched = ({ agent, command, isolation, unattended }: ResolveLaunchResponse): string =>
  JSON.stringify([agent, command, isolation, unattended]);

export function useResolution(typed: Draft, project: Project | undefined, projects: Project[]): Resolution {
  const command = commandOf(typed, project);
  const request: Sparse<ResolveLaunchRequest> | undefined = command && {
    project: project?.name ?? unusedName(projects),
    profile: typed.profile,
    agent: typed.agent,
    command,
    isolation: isolationOf(typed.isolation),
    unattended: typed.unattended,
    host: typed.host,
    retry_of: retryOf(typed),
  };
  // A query forgets its answer when its request changes.
  const query = useQuery("ResolveLaunch", request, { topics: ["host", "pool", "profile", "project"], every: 10_000 });
  const last = useRef(query.data);
  const shown = (last.current = query.data ?? last.current);
  const failure = request ? query.failure : BAD_COMMAND;
  const confirm = async (project: string) => {
    const fresh = await call("ResolveLaunch", { ...request, project });
    query.refresh();
    if (shown && launched(fresh) === launched(shown)) return fresh;
    throw new Failure(
      "the defaults have just changed, so nothing was started",
      "look at the form, and start again",
      "ABORTED",
    );
  };
  return { shown, isCurrent: Boolean(query.data) && !failure, failure, confirm };
}
