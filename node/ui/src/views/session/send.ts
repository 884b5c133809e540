// Gives a session a message, in the way that its state and its program need.

import { call, change, sleep, toBase64 } from "../../api/http";
import type { Session } from "../../api/types";
import type { Item } from "../../state/live";
import { launchNotes } from "../../state/notes";
import { asking } from "../../state/questions";
import { inOwnMode } from "./change";

const ECHO_LOOKS_MAX = 100;
const NOTES_MS = 8000;

/** Whether the program shows its own screen, and not lines of text. */
export const hasScreen = ({ spec, summary }: Session): boolean =>
  Boolean(spec?.tty) && !spec?.session?.chat && spec?.session?.agent !== "acp" && !summary?.task;

/** The state of its process. A question is known a moment before the row says so. */
export const stateOf = (row: Item): string =>
  asking.value.has(row.id) && row.state !== "lost" ? "waiting" : row.state;

/** Why no message can be sent at the moment; empty if one can. */
export function obstacle(row: Item, session: Session): string {
  const state = stateOf(row);
  if (!row.live || session.summary?.takes_messages || state === "idle" || state === "failed") return "";
  // On a program's own screen, Enter would answer a question that is open or comes up at that moment.
  if (state === "working" && !hasScreen(session)) return "";
  if (state === "waiting") return "Answer its question first";
  return state === "pending" || state === "starting"
    ? "You can send when it has started"
    : "You can send when it has finished";
}

export async function send(row: Item, session: Session, text: string, request: string): Promise<void> {
  if (!row.live || (session.summary?.takes_messages && !hasScreen(session))) {
    const { notes } = await change(
      "ContinueTask",
      { task: session.id, message: text, ...(row.live ? {} : inOwnMode(session)) },
      request,
    );
    const said = (launchNotes.value = { id: session.id, notes });
    // They say what the agent is doing at this moment.
    if (row.live)
      setTimeout(() => launchNotes.peek() === said && (launchNotes.value = { id: "", notes: [] }), NOTES_MS);
    return;
  }
  const type = (text: string, request?: string) =>
    change("SendInput", { runner: row.runner, data: toBase64(new TextEncoder().encode(text)) }, request);
  const plain = text.replace(/[\0-\x08\x0b-\x1f\x7f-\x9f]/g, "");
  // In this form a chat takes a line for a message, and never for the answer to a question.
  if (!hasScreen(session)) return void (await type(`\x10${JSON.stringify(plain)}\n`, request));
  const screen = async () => (await call("GetScreen", { runner: row.runner })).rows.join();
  const before = await screen();
  // Pasted, so that line ends stay in the message. An Enter that comes before the program shows it counts as a part of the paste.
  await type(`\x1b[200~${plain}\x1b[201~`, request);
  for (let looks = 0; looks < ECHO_LOOKS_MAX && (await screen()) === before; looks++) await sleep(100);
  await sleep(300);
  await type("\r");
}
