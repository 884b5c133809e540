import { change } from "../../api/http";
import type { OverviewRow, Session } from "../../api/types";

/** As `stratavore resume`: a finished task goes on as a chat, or with a message as a task. */
export function resume(row: OverviewRow, { id, spec, summary }: Session, message: string) {
  const chat = summary?.task ? !message && summary?.own_id !== "" : spec?.session?.chat;
  return change("LaunchRunners", {
    project: row.project,
    // Whoever goes on with it need not be an operator.
    spec: {
      ...spec,
      priority: Math.min(0, spec?.priority ?? 0),
      god: "",
      session: { ...spec?.session, id, chat, message, origin: undefined },
    },
  });
}
