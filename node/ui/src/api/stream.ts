// A call that streams both ways: over a WebSocket, or as server-sent events with a POST for what goes up.

import { Failure, failureOf, key, request, uuid, type WireError } from "./http";

/** The node sends a heartbeat at once and then every 15 s. */
const FIRST_MS = 5000;
const SILENCE_MS = 35_000;

export type Transport = "websocket" | "events";

export interface Listener<T> {
  message(message: T): void;
  /** Called once. `heard` is false if nothing ever came through, which may be a proxy's doing. */
  closed(heard: boolean, failure?: Failure): void;
}

export interface Stream {
  send(message: object): void;
  close(): void;
}

export function open<T>(transport: Transport, method: string, first: object, listener: Listener<T>): Stream {
  const url = new URL(`api/v1/rpc/${method}`, location.href);
  url.searchParams.set("request", JSON.stringify(first));
  if (key()) url.searchParams.set("key", key());
  let heard = false;
  let over = false;
  let timer = setTimeout(() => end(), FIRST_MS);
  const close = () => {
    over = true;
    clearTimeout(timer);
    way.close();
  };
  const end = (failure?: Failure) => {
    if (over) return;
    close();
    listener.closed(heard, failure);
  };
  const frame = (frame: Frame) => {
    if (over) return;
    heard = true;
    clearTimeout(timer);
    timer = setTimeout(() => end(), SILENCE_MS);
    if (frame.message) listener.message(frame.message as T);
    else if (frame.error) end(failureOf(frame.error));
    else if (frame.end) end();
  };
  const way = (transport === "websocket" ? socket : events)(url, frame, () => end());
  return { send: (message) => over || way.send(message), close };
}

interface Frame {
  message?: unknown;
  error?: WireError;
  end?: object;
}

function socket(url: URL, frame: (frame: Frame) => void, broken: () => void): Stream {
  const socket = new WebSocket(url.href.replace(/^http/, "ws"));
  socket.onmessage = (event) => frame(JSON.parse(event.data));
  socket.onclose = broken;
  return { send: (message) => socket.send(JSON.stringify(message)), close: () => socket.close() };
}

function events(url: URL, frame: (frame: Frame) => void, broken: () => void): Stream {
  const channel = uuid().replaceAll("-", "");
  url.searchParams.set("channel", channel);
  const source = new EventSource(url);
  source.onmessage = (event) => frame({ message: JSON.parse(event.data) });
  source.addEventListener("heartbeat", () => frame({}));
  source.addEventListener("failure", (event) => frame(JSON.parse(event.data)));
  source.addEventListener("end", () => frame({ end: {} }));
  source.onerror = broken;
  // One POST at a time keeps the order.
  const waiting: object[] = [];
  let sending = false;
  const send = async (message: object) => {
    waiting.push(message);
    if (sending) return;
    sending = true;
    try {
      while (waiting.length > 0) await request(`channels/${channel}`, waiting.splice(0, 8));
    } catch {
      broken();
    }
    sending = false;
  };
  return { send, close: () => source.close() };
}
