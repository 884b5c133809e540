// Reads a conversation: its newest part first, then what is added, and earlier parts when they are asked for.

import { useEffect, useMemo, useState } from "preact/hooks";
import { call, Failure } from "../../../api/http";
import type { AwaitedMessage, ConversationMessage, GetConversationResponse } from "../../../api/types";
import { visible, type Item } from "../../../state/live";
import { refresher } from "../../../state/refresher";

const PART = 150;
export const POLL_MS = 1500;

export interface Part {
  messages: ConversationMessage[];
  /** How many messages come before these, and the cursor for them. */
  before: number;
  earlier: string;
}

export interface Messages {
  part?: Part;
  failure?: Failure;
  readEarlier(): Promise<void>;
}

const partOf = (answer: GetConversationResponse, later: ConversationMessage[] = []): Part => ({
  messages: answer.messages.concat(later),
  before: answer.earlier_messages,
  earlier: answer.earlier,
});

export function useMessages(row: Item): Messages {
  const [, redraw] = useState({});
  const reader = useMemo(() => {
    const abort = new AbortController();
    const read = (place: { cursor: string; awaited: AwaitedMessage[] } | { before: string }) =>
      call("GetConversation", { session: row.id, newest: PART, details: true, ...place }, { signal: abort.signal });
    let cursor = "";
    let awaited: AwaitedMessage[] = [];
    const reader: Messages & { abort: AbortController; refresh(): void } = {
      abort,
      refresh: refresher(async () => {
        const { part, failure } = reader;
        try {
          for (let more = true; more && !abort.signal.aborted;) {
            const answer = await read({ cursor, awaited });
            if (answer.reset) reader.part = partOf(answer);
            else if (answer.messages.length > 0)
              reader.part = { ...reader.part!, messages: reader.part!.messages.concat(answer.messages) };
            ({ cursor, more, awaited = [] } = answer);
          }
          reader.failure = undefined;
        } catch (error) {
          reader.failure = Failure.of(error);
        }
        if (reader.part !== part || reader.failure !== failure) redraw({});
      }, 200),
      async readEarlier() {
        const before = reader.part!.earlier;
        const answer = await read({ before });
        // The session was resumed from an earlier point meanwhile, and the next refresh begins anew.
        if (answer.reset || reader.part!.earlier !== before) return reader.refresh();
        reader.part = partOf(answer, reader.part!.messages);
        redraw({});
      },
    };
    return reader;
  }, []);
  useEffect(() => () => reader.abort.abort(), []);
  const polls = row.live || row.state === "storing" || Boolean(reader.failure?.passing);
  useEffect(() => {
    if (!visible.value) return;
    reader.refresh();
    // Lines of a transcript are no events of the cluster.
    const timer = polls ? setInterval(reader.refresh, POLL_MS) : undefined;
    return () => clearInterval(timer);
  }, [row, polls, visible.value]);
  return reader;
}
