// What the form for a new session means, as a request. The defaults are those of `stratavore launch`.

import { Failure } from "../api/http";
import type { Host, Project } from "../api/types";
import { joinCommand, splitCommand } from "../format";

export const PROGRAMS = [
  {
    agent: "claude",
    label: "Claude Code",
    command: "claude",
    logins: ["ANTHROPIC_API_KEY", "ANTHROPIC_AUTH_TOKEN", "CLAUDE_CODE_OAUTH_TOKEN"],
  },
  { agent: "codex", label: "Codex", command: "codex", logins: ["OPENAI_API_KEY"] },
  { agent: "acp", label: "OpenCode", command: "opencode acp", logins: [] },
  { agent: "command", label: "Shell", command: "", logins: [] },
];

export type Program = (typeof PROGRAMS)[number];

const nameOf = (program: Program) => program.command.split(" ")[0]!;

export function isInstalled(program: Program, hosts: Host[]): boolean {
  return (
    !program.command ||
    hosts.some((host) => host.features.some((feature) => feature.split(/[=@ ]/)[0] === `program:${nameOf(program)}`))
  );
}

/** The program that a project's own command or adapter names. */
export function programOf(project?: Project): Program | undefined {
  const first = project?.command[0]?.split("/").at(-1);
  return PROGRAMS.find((program) =>
    project?.agent ? program.agent === project.agent : first && (nameOf(program) === first || !program.command),
  );
}

export function usualCommand(program: Program, project?: Project): string {
  return (programOf(project) === program && joinCommand(project!.command)) || program.command;
}

/** A home directory is never stored, so a session in it would have no changes to show. */
export const isHome = (path: string) => /^(\/root|\/(home|Users)\/[^/]+|.*\/home|)\/?$/.test(path);

export interface Wish {
  program: Program;
  command: string;
  prompt: string;
  workspace: string;
  host: string;
}

export function specOf({ program, command, prompt, workspace, host }: Wish, project?: Project): object {
  const spec = { tty: true, slots: 1, host };
  const session = { agent: program.agent, workspace: `WORKSPACE_${workspace}` };
  if (program.agent === "command") {
    // An empty command means the project's, and only without one the host's shell.
    const line = command.trim() || (project?.command.length ? 'exec "${SHELL:-sh}"' : "");
    const hasTree = workspace === "WORKTREE" || workspace === "SCRATCH";
    return { ...spec, command: line ? ["sh", "-c", line] : [], session: hasTree ? session : undefined };
  }
  const words = splitCommand(command);
  if (!words?.length)
    throw new Failure(
      "the command is empty, or has a quote that is not closed",
      "correct it under More options",
      "INVALID_ARGUMENT",
    );
  const needed = words[0] === nameOf(program) ? words[0] : "";
  return {
    ...spec,
    command: words,
    on_disconnect: "ON_DISCONNECT_STOP",
    session: { ...session, program: needed, message: prompt.trim() },
  };
}
