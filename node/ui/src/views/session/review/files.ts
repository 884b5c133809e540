// The files of a diff, with which of them are loaded, open, viewed and commented on.

import { useEffect, useMemo, useState } from "preact/hooks";
import { call, Failure } from "../../../api/http";
import type { ChangedFile, GetDiffResponse } from "../../../api/types";
import { parse, type File } from "../../../diff/patch";
import { kept } from "../../../state/kept";
import { useQuery, type Query } from "../../../state/query";
import { parameter } from "../../../state/route";
import { placeOf, type Comment } from "./comments";
import { LINES_STEP, type Reviewed } from "./FileDiff";

const VIEWED_MAX = 2000;
const PENDING_MS = 1000;
/** Lines around each change. The last is the whole file. */
const CONTEXTS = [3, 25, 1_000_000];
/** About as many lines as can get colours. */
const COLOURED_CONTEXT = 10_000;

/** Which of a session's changes a diff has: those of one turn, those since a turn, or else all. */
export interface Range {
  session: string;
  turn: number;
  since_turn?: number;
}

/** A file that was asked for by itself. */
interface Fetched {
  /** An index in `CONTEXTS`. */
  width: number;
  file?: File;
  isBusy?: boolean;
  isCut?: boolean;
  failure?: Failure;
}

/** A file that was viewed is not any more once its changes are others. Git's ids of both contents say so. */
const markOf = ({ path, contents }: ChangedFile): string => `${contents} ${path}`;

/** How many files come before the part of a long list that is shown. */
export const skippedFiles = (): number => Math.max(0, Number.parseInt(parameter("skip")) || 0);

export function useDiff(range: Range, fresh: boolean, after: unknown): Query<GetDiffResponse> {
  const query = useQuery("GetDiff", { ...range, fresh, by_file: true, skip_files: skippedFiles() }, { after });
  useEffect(() => {
    const timer = query.data?.is_pending ? setTimeout(query.refresh, PENDING_MS) : undefined;
    return () => clearTimeout(timer);
  }, [query.data]);
  return query;
}

/** By path. Git prints a file that has become a link as two. */
function filesOf(patch: string): Map<string, File> {
  const files = new Map<string, File>();
  for (const file of parse(patch)) {
    const old = files.get(file.path);
    files.set(
      file.path,
      old ? { ...file, notes: ["replaced"], removed: old.removed, lines: [...old.lines, ...file.lines] } : file,
    );
  }
  return files;
}

function withoutLines({ path, kind, renamed_from, lines_added, lines_removed }: ChangedFile): File {
  const note = { added: "new", deleted: "deleted", renamed: `renamed from ${renamed_from}` }[kind];
  const notes = [note ?? [], lines_added === undefined ? "binary" : []].flat();
  return { path, notes, added: lines_added ?? 0, removed: lines_removed ?? 0, lines: [] };
}

export function useFiles(range: Range, query: Query<GetDiffResponse>, comments: Comment[]): Reviewed[] {
  const first = useMemo(() => filesOf(query.data?.patch ?? ""), [query.data?.patch]);
  const [chosen, choose] = useState<ReadonlyMap<string, boolean>>(new Map());
  const [fetched, setFetched] = useState<ReadonlyMap<string, Fetched>>(new Map());
  const load = async (listed: ChangedFile, width: number) => {
    const mark = markOf(listed);
    const set = (news: Partial<Fetched>) =>
      setFetched((all) => new Map(all).set(mark, { width: 0, ...all.get(mark), ...news }));
    set({ isBusy: true, failure: undefined });
    try {
      const answer = await call("GetDiff", { ...range, path: listed.path, context_lines: CONTEXTS[width] });
      if (answer.files[0]?.contents === listed.contents) {
        const { added, removed } = withoutLines(listed);
        set({ width, file: { ...filesOf(answer.patch).get(listed.path)!, added, removed }, isCut: answer.truncated });
      } else {
        // The session has changed the file again.
        query.refresh();
      }
    } catch (error) {
      set({ failure: Failure.of(error) });
    }
    set({ isBusy: false });
  };
  const viewed = kept<string[]>(`viewed/${range.session}`, []);
  const marks = new Set(viewed.read());
  let shown = 0;
  return (query.data?.files ?? []).map((listed, at) => {
    const mark = markOf(listed);
    const { width = 0, file: own, ...state } = fetched.get(mark) ?? {};
    const loaded = own ?? first.get(listed.path);
    const file = loaded ?? withoutLines(listed);
    const placed = comments.flatMap((comment): [Comment, number][] => {
      const place = placeOf(comment, file);
      return place === undefined ? [] : [[comment, place]];
    });
    const fits = (shown += first.get(listed.path)?.lines.length ?? Infinity) <= LINES_STEP || at === 0;
    const setOpen = (isOpen: boolean) => choose(new Map(chosen).set(mark, isOpen));
    const hasContext = !["added", "deleted"].includes(listed.kind) && file.lines.length > 0;
    return {
      ...state,
      file,
      mark,
      anchor: `file-${at}`,
      placed,
      isViewed: marks.has(mark),
      isOpen: chosen.get(mark) ?? (!marks.has(mark) && (fits || comments.some(({ path }) => path === file.path))),
      setOpen,
      setViewed(isViewed) {
        viewed.change((all) => (isViewed ? [...all, mark].slice(-VIEWED_MAX) : all.filter((other) => other !== mark)));
        setOpen(!isViewed);
      },
      load: loaded ? undefined : () => load(listed, 0),
      async readWhole(signal) {
        const { path, contents } = listed;
        const answer = await call("GetDiff", { ...range, path, context_lines: COLOURED_CONTEXT }, { signal });
        return answer.files[0]?.contents === contents ? filesOf(answer.patch).get(path)?.lines : undefined;
      },
      context: hasContext
        ? {
            label: ["More context", "Whole file", "Only the changes"][width]!,
            change: () => load(listed, (width + 1) % CONTEXTS.length),
          }
        : undefined,
    };
  });
}
