import type { TaskReport } from "../api/types";

/** A task's answer, followed by the replies that can correct it. */
export function reportText({ answer, answer_is_cut, later_replies }: TaskReport): string {
  const rest = answer_is_cut ? "… (the conversation has the rest)" : "";
  return [answer + rest, ...later_replies].join("\n\n");
}
