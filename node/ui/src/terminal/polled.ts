// The last resort behind a proxy that lets no stream through: the screen's text by plain requests, in the form of an attach.

import { call, change, Failure, sleep, toBase64 } from "../api/http";
import type { Listener, Stream } from "../api/stream";
import type { Response } from "./attachment";

const PERIOD_MS = 500;

export function poll(runner: string, listener: Listener<Response>): Stream {
  let over = false;
  const fail = (error: unknown) => {
    if (!over) listener.closed(true, Failure.of(error));
    over = true;
  };
  const look = async () => {
    for (let last = "", offset = 0; !over; await sleep(PERIOD_MS)) {
      const { rows, size, cursor_row, cursor_col } = await call("GetScreen", { runner });
      const text = `${rows.map((row, at) => `\x1b[${at + 1}H\x1b[2K${row}`).join("")}\x1b[${cursor_row + 1};${cursor_col + 1}H`;
      if (over || text === last) continue;
      if (!last) listener.message({ ready: { driver: true, driver_name: "", tty: true } });
      listener.message({
        snapshot: { data: toBase64(new TextEncoder().encode(text)), offset: offset++, size, scrollback: "" },
      });
      last = text;
    }
  };
  look().catch(fail);
  let sending: Promise<unknown> = Promise.resolve();
  return {
    send: ({ input }: { input?: string }) => {
      if (input)
        sending = sending.then<unknown>(() => over || change("SendInput", { runner, data: input })).catch(fail);
    },
    close: () => (over = true),
  };
}
