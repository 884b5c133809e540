// The form for a new session, as a request. The node decides what the choices mean.

import { Failure, type Sparse } from "../api/http";
import type { CodingAgent, Host, LaunchChoices, LaunchRunnersRequest, Project } from "../api/types";
import { joinCommand, splitCommand } from "../format";

export const SHELL: CodingAgent = { agent: "command", label: "Shell", command: [], logins: [] };

export function isInstalled({ command: [program] }: CodingAgent, hosts: Host[]): boolean {
  return (
    !program ||
    hosts.some((host) => host.features.some((feature) => feature.split(/[=@ ]/)[0] === `program:${program}`))
  );
}

/** What the field for the command shows until the person changes it. */
export function usualCommand(program: CodingAgent, project?: Project): string {
  return (project?.default_agent === program.agent && joinCommand(project.command)) || joinCommand(program.command);
}

/** A home directory is never stored, so a session in it would have no changes to show. */
export const isHome = (path: string) => /^(\/root|\/(home|Users)\/[^/]+|.*\/home|)\/?$/.test(path);

export interface Wish {
  program: CodingAgent;
  command: string;
  prompt: string;
  workspace: string;
  branch: string;
  host: string;
}

export function launchOf(
  { program, command, prompt, workspace, branch, host }: Wish,
  project?: Project,
): Sparse<LaunchRunnersRequest> {
  const spec = { tty: true, host };
  const choices = {
    agent: program.agent,
    workspace: `WORKSPACE_${workspace}` as LaunchChoices["workspace"],
    // A node of an earlier release does not know the field.
    ...(branch.trim() ? { branch: branch.trim() } : {}),
  };
  if (program === SHELL) {
    // An empty command means the project's, and only without one the host's shell.
    const line = command.trim() || (project?.command.length ? 'exec "${SHELL:-sh}"' : "");
    return { spec: { ...spec, command: line ? ["sh", "-c", line] : [] }, choices };
  }
  const words = splitCommand(command);
  if (!words?.length)
    throw new Failure(
      "the command is empty, or has a quote that is not closed",
      "correct it under More options",
      "INVALID_ARGUMENT",
    );
  return { spec: { ...spec, command: words }, choices: { ...choices, message: prompt.trim() } };
}
