// Reads and changes for views.

import { useEffect, useMemo, useRef, useState } from "preact/hooks";
import { call, Failure, uuid, type Options, type Sparse } from "../api/http";
import type { Answers, Requests } from "../api/types";
import { topic, visible } from "./live";
import { refresher } from "./refresher";

const PAUSE_MS = 500;
const RETRY_MS = 3000;

export interface Query<T> {
  /** The last answer; it stays while later attempts fail. */
  data?: T;
  failure?: Failure;
  refresh(): void;
}

interface When {
  /** News of these topics make it read again. */
  topics?: string[];
  /** So does another value here. */
  after?: unknown;
  every?: number;
}

/** Keeps an answer fresh while the page is in sight. Without a request it reads nothing. */
export function useQuery<M extends keyof Answers>(
  method: M,
  request: Sparse<Requests[M]> | undefined,
  when: When = {},
  read = (request: Sparse<Requests[M]>, options: Options) => call(method, request, options),
): Query<Answers[M]> {
  const key = JSON.stringify(request);
  const [, redraw] = useState({});
  const query = useMemo(() => {
    const abort = new AbortController();
    const query: Query<Answers[M]> & { abort: AbortController } = {
      abort,
      refresh: refresher(async () => {
        if (!request || abort.signal.aborted) return;
        try {
          query.data = await read(request, { signal: abort.signal });
          query.failure = undefined;
        } catch (error) {
          query.failure = Failure.of(error);
          if (query.failure.passing) setTimeout(() => visible.peek() && query.refresh(), RETRY_MS);
        }
        if (!abort.signal.aborted) redraw({});
      }, PAUSE_MS),
    };
    return query;
  }, [method, key]);
  const news = ["all", ...(when.topics ?? [])].reduce((sum, name) => sum + topic(name).value, 0);
  useEffect(() => () => query.abort.abort(), [query]);
  useEffect(() => {
    if (!visible.value) return;
    query.refresh();
    const timer = when.every && setInterval(query.refresh, when.every);
    return () => clearInterval(timer);
  }, [query, news, when.after, when.every, visible.value]);
  return query;
}

/** Something that a person does: one at a time, with its failure kept for showing. */
export function useAction() {
  const [state, setState] = useState<{ busy: boolean; failure?: Failure }>({ busy: false });
  const running = useRef(false);
  const doubtful = useRef<{ what: string; id: string } | undefined>(undefined);
  /** A request id. It is that of the last try if that may have arrived, so that a second press does nothing twice. */
  const idFor = (what: string): string => {
    if (doubtful.current?.what !== what) doubtful.current = { what, id: uuid() };
    return doubtful.current.id;
  };
  const run = async (work: () => Promise<unknown>) => {
    if (running.current) return;
    running.current = true;
    setState({ busy: true });
    const failure = await work().then(() => undefined, Failure.of);
    running.current = false;
    if (!failure?.passing) doubtful.current = undefined;
    setState({ busy: false, failure });
  };
  return { ...state, run, idFor };
}
