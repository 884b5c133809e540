// Launches that go on from a session: resuming it, and forking it.

import { call, change, Failure, type Sparse } from "../../api/http";
import type { ChangeAction, LaunchRunnersResponse, ResumeChoices, RunnerSpec, Session } from "../../api/types";

const isTask = ({ spec, summary }: Session): boolean => spec?.session?.mode === "task" || !!summary?.task;

/** What `stratavore resume --task` tells the agent. */
export function continuation({ result }: Session): string {
  const reason = result?.reason ? ` It has not succeeded (${result.reason}).` : "";
  return `Continue the task.${reason} End with your whole report on the task.`;
}

/** As in `stratavore resume`, a finished task goes on as a chat, or with a message as a task. */
function specOf(session: Session, message: string): Sparse<RunnerSpec> {
  const { spec, summary } = session;
  const chat = isTask(session) ? !message && summary?.own_id !== "" : spec?.session?.chat;
  // Whoever goes on with it need not be an operator.
  return { ...spec, priority: Math.min(0, spec?.priority ?? 0), god: "", session: { ...spec?.session, chat, message } };
}

/** With `plan`, the agent answers the message with a plan. */
export function resume(
  session: Session,
  message: string,
  request?: string,
  { choices, plan }: { choices?: Sparse<ResumeChoices>; plan?: boolean } = {},
): Promise<LaunchRunnersResponse> {
  const spec = specOf(session, message);
  spec.session = { ...spec.session, id: session.id, origin: undefined, plan: plan || spec.session?.plan };
  return change("LaunchRunners", { project: session.project, spec, resume: choices }, request);
}

/** Resumes a session in its own mode, so a task goes on by itself and ends with its checks. */
export function resumeAsItWas(session: Session): Promise<LaunchRunnersResponse> {
  return resume(session, isTask(session) && session.summary?.own_id ? continuation(session) : "");
}

/** Starts a run that checks or updates the session's files, as `stratavore sessions check` and `update` do. */
export function act(session: Session, action: Sparse<ChangeAction>, request: string): Promise<LaunchRunnersResponse> {
  const spec = specOf(session, "");
  const mode = spec.session?.agent === "command" ? spec.session.mode : "task";
  spec.session = { ...spec.session, id: session.id, origin: undefined, chat: false, mode };
  return change("LaunchRunners", { project: session.project, spec, action }, request);
}

/** Approves the plan that `session` has, or with a correction asks for a new one. */
export function answerPlan(session: Session, correction: string, request: string): Promise<LaunchRunnersResponse> {
  const spec = specOf(session, correction);
  const approves_plan = correction ? undefined : session.result?.plan;
  spec.session = { ...spec.session, id: session.id, origin: undefined, chat: false, mode: "task", approves_plan };
  return change("LaunchRunners", { project: session.project, spec }, request);
}

/** Returns the id of a new session with the conversation and the files as they were after `turn`. */
export async function fork(session: Session, turn: number, message: string, request: string): Promise<string> {
  const { origin } = await call("GetConversation", { session: session.id, newest: 1 });
  if (!origin) throw new Failure("nothing of this session is stored yet", "try again in a moment", "NOT_FOUND");
  const spec = { ...specOf(session, message), host: "" };
  spec.session = { ...spec.session, id: "", origin: { ...origin, turn }, workspace: "WORKSPACE_WORKTREE" };
  const { runners } = await change("LaunchRunners", { project: session.project, spec }, request);
  return runners[0]!.spec!.session!.id;
}
