// Follows the cluster: every row, which topics have news, and how old all that is.

import { batch, computed, signal, type Signal } from "@preact/signals";
import { call, Failure, refusal, sleep } from "../api/http";
import type { GetOverviewResponse, OverviewRow } from "../api/types";
import { reference } from "../format";
import { withoutImages } from "../images/marks";
import { plain } from "../text/plain";

const WAIT_MS = 10_000;
const GRACE_MS = 8000;
/** Between two requests, so that a busy cluster costs a page and its node little. */
const PACE_MS = 100;
/** Requests that may come without that pause: a question follows other changes closely. */
const BURST = 6;
const HIDDEN_PACE_MS = 15_000;
const CROWDED_PACE_MS = 1000;
/** Browsers give all tabs six connections together, so only this many tabs keep a request waiting. */
const WAITING_TABS = 3;
/** A node that has not heard its leader for so long may be wrong. */
const UNCONFIRMED_MS = 5000;

export interface Item extends OverviewRow {
  /** What the filter searches. */
  words: string;
  /** Sorts web-9 before web-10. */
  order: string;
}

export const rows = signal<ReadonlyMap<string, Item>>(new Map());
/** `rows` has all unfinished work. */
export const loaded = signal(false);
/** It has the older finished work too. */
export const hasAllRows = signal(false);
export const visible = signal(!document.hidden);
const failure = signal<Failure | undefined>(undefined);
/** When the last answer came, and how old its content was by then. */
const heard = signal({ at: Date.now(), age: 0 });
const tick = signal(Date.now());
let skew = 0;

/** The cluster's time, by the second. */
export const now = computed(() => tick.value + skew);

/** Absent while the page is live. */
export const staleness = computed(() => {
  const { at, age } = heard.value;
  const silent = Math.max(0, tick.value - at);
  if (failure.value || silent > WAIT_MS + GRACE_MS) {
    return { what: "No connection", why: failure.value, ms: silent + age };
  }
  if (age < UNCONFIRMED_MS) return undefined;
  const why = new Failure(
    "this node does not hear a leader, so nothing can be changed",
    "see `stratavore cluster status`",
  );
  return { what: "No leader", why, ms: silent + age };
});

const topics = new Map<string, Signal<number>>();

/** Counts the news of a topic: the first word of an event's type, or `all` after a gap. */
export function topic(name: string): Signal<number> {
  if (!topics.has(name)) topics.set(name, signal(0));
  return topics.get(name)!;
}

function itemOf(row: OverviewRow): Item {
  const { pull, overlaps } = row;
  const work = `${pull ? `${reference(pull)} #${pull.issue} ${pull.state}` : ""} ${overlaps.length ? "overlaps clashes conflicts" : ""}`;
  const words = `${row.name} ${row.project} ${row.host} ${row.state} ${row.title} ${row.task_title ?? ""} ${pull?.title ?? ""} ${row.detail} ${row.status_reason?.text ?? ""} ${row.created_by} ${row.id} ${work} ${row.attempt_of ?? ""} ${row.after ?? ""}`;
  const title = row.session ? plain(row.title) : row.title;
  return {
    ...row,
    title,
    task_title: row.task_title && withoutImages(plain(pull?.title || row.task_title)),
    words: words.toLowerCase(),
    order: row.name.replace(/\d+/g, (digits) => digits.padStart(9, "0")),
  };
}

let cursor = "";
/** Rows of an answer that has several pages. The old ones are shown until it is whole. */
let coming: Map<string, Item> | undefined;

function take(answer: GetOverviewResponse, afterGap: boolean): void {
  cursor = answer.cursor;
  skew = answer.time_unix_ms - Date.now();
  if (answer.reset) coming = new Map();
  if (answer.rows.length + answer.removed.length > 0) coming ??= new Map(rows.value);
  for (const id of answer.removed) coming?.delete(id);
  for (const row of answer.rows) coming?.set(row.id, itemOf(row));
  batch(() => {
    for (const name of answer.topics) topic(name).value++;
    if (afterGap || (answer.reset && loaded.value)) topic("all").value++;
    if (answer.more && (loaded.value || !answer.only_done_remain)) return;
    if (coming) rows.value = coming;
    coming = undefined;
    loaded.value = true;
    hasAllRows.value = !answer.more;
    failure.value = undefined;
    tick.value = Date.now();
    heard.value = { at: Date.now(), age: answer.age_ms };
  });
}

/** Runs `work` with whether this tab may keep a request waiting. */
async function withTurn(work: (mayWait: boolean) => Promise<void>): Promise<void> {
  if (document.hidden) return work(false);
  // Pages without TLS have no locks, unless they are on loopback.
  if (!navigator.locks) return work(document.hasFocus());
  for (let turn = 0; turn < WAITING_TABS; turn++) {
    const had = await navigator.locks.request(`stratavore.wait.${turn}`, { ifAvailable: true }, async (lock) => {
      if (lock) await work(true);
      return Boolean(lock);
    });
    if (had) return;
  }
  return work(false);
}

let interruption = new AbortController();
let due = 0;

function paced(): number {
  due = Math.max(due, performance.now() - BURST * PACE_MS) + PACE_MS;
  return Math.min(PACE_MS, due - performance.now());
}

export async function follow(): Promise<void> {
  setInterval(() => (tick.value = Date.now()), 1000);
  addEventListener("online", () => interruption.abort());
  document.addEventListener("visibilitychange", () => {
    visible.value = !document.hidden;
    interruption.abort();
  });
  let failures = 0;
  // After a pause the first answer is wanted at once: it says that the page is live again.
  let hurried = true;
  for (;;) {
    const { signal } = (interruption = new AbortController());
    let pause = refusal.value ? 1000 : 0;
    if (!refusal.value) {
      await withTurn(async (mayWait) => {
        const wait_ms = mayWait && !hurried ? WAIT_MS : 0;
        try {
          const answer = await call(
            "GetOverview",
            { cursor, wait_ms },
            { signal, timeout: wait_ms + GRACE_MS * (1 + failures) },
          );
          const unconfirmed = answer.age_ms >= UNCONFIRMED_MS;
          take(answer, failures > 0 || (!unconfirmed && heard.value.age >= UNCONFIRMED_MS));
          [failures, hurried] = [0, unconfirmed];
          if (!answer.more)
            pause = document.hidden ? HIDDEN_PACE_MS : mayWait && !unconfirmed ? paced() : CROWDED_PACE_MS;
        } catch (error) {
          hurried = true;
          if (signal.aborted) return;
          // One lost request is what any fail-over brings.
          if (++failures > 1) failure.value = Failure.of(error);
          failures = Math.min(failures, 5);
          pause = 100 * 2 ** failures * (0.75 + Math.random() / 2);
        }
      });
    }
    if (signal.aborted) continue;
    await Promise.race([sleep(pause), new Promise((done) => signal.addEventListener("abort", done))]);
    hurried ||= signal.aborted;
  }
}
