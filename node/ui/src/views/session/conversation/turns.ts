// A conversation as it is read: by turn, with each result at its call, and the calls between two texts together.

import type { ConversationMessage, FileEdit } from "../../../api/types";
import type { Part } from "./messages";

export interface Step {
  /** The number of its first message in the whole conversation, like the other keys. */
  key: number;
  call?: ConversationMessage;
  result?: ConversationMessage;
}

export type Block = { key: number; said: ConversationMessage } | { key: number; steps: Step[] };

export interface Turn {
  number: number;
  blocks: Block[];
}

export const hasFailed = ({ call, result }: Step): boolean => Boolean(call?.failed || result?.failed);

export const editsOf = ({ call, result }: Step): FileEdit[] =>
  result?.edits.length ? result.edits : (call?.edits ?? []);

export function turnsOf({ messages, before }: Part): Turn[] {
  const turns: Turn[] = [];
  let unanswered: Step[] = [];
  messages.forEach((message, at) => {
    if (turns.at(-1)?.number !== message.turn) {
      turns.push({ number: message.turn, blocks: [] });
      unanswered = [];
    }
    const [key, { blocks }] = [before + at, turns.at(-1)!];
    if (message.role !== "tool" && message.role !== "result") return void blocks.push({ key, said: message });
    // Where calls have no ids, a result is that of the newest call.
    const asked =
      message.role === "result" ? unanswered.findLastIndex(({ call }) => call!.call_id === message.call_id) : -1;
    if (asked >= 0) return void (unanswered.splice(asked, 1)[0]!.result = message);
    const step = message.role === "tool" ? { key, call: message } : { key, result: message };
    if (step.call) unanswered.push(step);
    // An edit stands alone, so that it is not folded away.
    const last = blocks.at(-1);
    if (last && "steps" in last && editsOf(step).length + editsOf(last.steps[0]!).length === 0) last.steps.push(step);
    else blocks.push({ key, steps: [step] });
  });
  return turns;
}
