// Requests to the node, and what they tell about this browser's admission and the page's version.

import { signal } from "@preact/signals";
import { stored, store } from "../state/storage";
import type { Answers, Requests } from "./types";

/** A request may leave out any field, at any depth. */
export type Sparse<T> = T extends object ? { [K in keyof T]?: Sparse<T[K]> } : T;

const TIMEOUT_MS = 60_000;
/** A change is sent again under the same request id for so long: several elections. */
const RETRY_MS = 15_000;

export class Failure extends Error {
  constructor(
    message: string,
    readonly next = "",
    /** The gRPC code's name. */
    readonly code = "UNAVAILABLE",
    readonly reason = "",
  ) {
    super(message);
  }

  /** Whether the same request may work a moment later. */
  get passing(): boolean {
    return this.code === "UNAVAILABLE" || this.code === "DEADLINE_EXCEEDED";
  }

  static of(error: unknown): Failure {
    return error instanceof Failure ? error : new Failure(String(error), "reload the page", "INTERNAL");
  }
}

export interface WireError {
  code: string;
  message: string;
  next_step: string;
  reason: string;
}

export const failureOf = (error: WireError) => new Failure(error.message, error.next_step, error.code, error.reason);

/** Why the node no longer admits this browser. */
export const refusal = signal<Failure | undefined>(undefined);
/** The node has another page than the one that runs here. */
export const outdated = signal(false);
let version: string | null = null;

export const key = () => stored("key") ?? "";

export const sleep = (ms: number) => new Promise<void>((done) => setTimeout(done, ms));

export interface Options {
  signal?: AbortSignal;
  timeout?: number;
}

export async function request<T>(path: string, body?: unknown, options: Options = {}): Promise<T> {
  const abort = new AbortController();
  const end = () => abort.abort();
  const timer = setTimeout(end, options.timeout ?? TIMEOUT_MS);
  options.signal?.addEventListener("abort", end);
  let response: Response, text: string;
  try {
    response = await fetch(`api/v1/${path}`, {
      method: body === undefined ? "GET" : "POST",
      headers: { "Content-Type": "application/json", ...(key() ? { "Stratavore-Key": key() } : {}) },
      body: body === undefined ? undefined : JSON.stringify(body),
      signal: abort.signal,
    });
    text = await response.text();
  } catch {
    throw new Failure(
      "the cluster does not answer",
      "check your connection, and that `stratavore ui` still runs if you opened this page with it",
    );
  } finally {
    clearTimeout(timer);
    options.signal?.removeEventListener("abort", end);
  }
  const served = response.headers.get("Stratavore-Page");
  version ??= served;
  if (served) outdated.value = served !== version;
  let answer;
  try {
    answer = text ? JSON.parse(text) : {};
  } catch {
    // A proxy's own page, also one with status 200 that asks for its password.
  }
  if (response.ok && answer) return answer;
  if (!answer?.error?.code) {
    throw new Failure(
      `a proxy answered in place of the cluster, with status ${response.status}`,
      "reload the page if this lasts",
    );
  }
  const failure = failureOf(answer.error);
  if (response.status === 401) refusal.value = failure;
  throw failure;
}

export function call<M extends keyof Answers>(
  method: M,
  body: Sparse<Requests[M]>,
  options?: Options,
): Promise<Answers[M]> {
  return request(`rpc/${method}`, body, options);
}

/** A call that changes something. It takes effect once, however often it has to be sent. */
export async function change<M extends keyof Answers>(
  method: M,
  body: Sparse<Requests[M]>,
  id = uuid(),
  timeout = RETRY_MS,
): Promise<Answers[M]> {
  const giveUp = Date.now() + RETRY_MS;
  for (;;) {
    try {
      return await request(`rpc/${method}`, { ...body, request_id: id }, { timeout });
    } catch (error) {
      if (!Failure.of(error).passing) throw error;
      await sleep(500);
      // Looked at after the pause: a telephone that has slept meanwhile must not send it hours later.
      if (Date.now() > giveUp)
        throw new Failure(
          `${Failure.of(error).message}; it is not known whether this arrived`,
          "look again when the page is live",
        );
    }
  }
}

/** Version 7. `crypto.randomUUID` is missing on pages without TLS. */
export function uuid(): string {
  const random = Array.from(crypto.getRandomValues(new Uint8Array(9)), (byte) =>
    byte.toString(16).padStart(2, "0"),
  ).join("");
  const hex = `${Date.now().toString(16).padStart(12, "0")}7${random.slice(0, 3)}8${random.slice(3)}`;
  return hex.replace(/(.{8})(.{4})(.{4})(.{4})/, "$1-$2-$3-$4-");
}

export async function login(secret: string): Promise<void> {
  store("key", (await request<{ key: string }>("login", { secret })).key);
}

export function toBase64(bytes: Uint8Array): string {
  return btoa(Array.from(bytes, (byte) => String.fromCharCode(byte)).join(""));
}

export function fromBase64(text: string): Uint8Array {
  const binary = atob(text);
  const bytes = new Uint8Array(binary.length);
  for (let at = 0; at < binary.length; at++) bytes[at] = binary.charCodeAt(at);
  return bytes;
}
