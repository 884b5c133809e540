// Searches the conversations on the node.

import { useEffect, useState } from "preact/hooks";
import { call, Failure } from "../api/http";
import { isDeveloper } from "./me";

const TYPING_MS = 300;
const LETTERS_MIN = 3;
const PAGES_MAX = 10;

export interface Search {
  /** The text that matched, by the session's id. */
  excerpts: ReadonlyMap<string, string>;
  isBusy: boolean;
  /** There are more matches than these. */
  isCut?: boolean;
  failure?: Failure;
}

const NOTHING: Search = { excerpts: new Map(), isBusy: false };

async function find(search: string, signal: AbortSignal): Promise<Search> {
  const excerpts = new Map<string, string>();
  let page_token = "";
  for (let page = 0; page < PAGES_MAX && (page === 0 || page_token); page++) {
    const answer = await call("ListSessions", { search, page_token }, { signal });
    for (const { id, excerpt } of answer.sessions) excerpts.set(id, excerpt);
    page_token = answer.next_page_token;
  }
  return { excerpts, isBusy: false, isCut: Boolean(page_token) };
}

export function useSearch(words: string): Search {
  const search = isDeveloper() && words.length >= LETTERS_MIN ? words : "";
  const [answer, setAnswer] = useState({ search: "", found: NOTHING });
  useEffect(() => {
    if (!search) return;
    const abort = new AbortController();
    const run = async () => {
      const found = await find(search, abort.signal).catch((error) => ({ ...NOTHING, failure: Failure.of(error) }));
      if (!abort.signal.aborted) setAnswer({ search, found });
    };
    const timer = setTimeout(run, TYPING_MS);
    return () => (clearTimeout(timer), abort.abort());
  }, [search]);
  return answer.search === search ? answer.found : { ...NOTHING, isBusy: Boolean(search) };
}
