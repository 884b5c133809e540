// The files of a diff, with which of them are open, viewed and commented on.

import { useMemo, useState } from "preact/hooks";
import { parse, type File } from "../../../diff/patch";
import { kept } from "../../../state/kept";
import { placeOf, type Comment } from "./comments";
import { LINES_STEP, type Reviewed } from "./FileDiff";

const VIEWED_MAX = 2000;

/** A file that was viewed is not any more once its changes are others. Git's ids of both contents say so. */
const markOf = ({ path, contents }: File): string => `${contents} ${path}`;

export function useFiles(session: string, patch: string, comments: Comment[]): Reviewed[] {
  const files = useMemo(() => parse(patch), [patch]);
  const [chosen, choose] = useState<ReadonlyMap<string, boolean>>(new Map());
  const viewed = kept<string[]>(`viewed/${session}`, []);
  const marks = new Set(viewed.read());
  let shown = 0;
  return files.map((file, at) => {
    const mark = markOf(file);
    const placed = comments.flatMap((comment): [Comment, number][] => {
      const place = placeOf(comment, file);
      return place === undefined ? [] : [[comment, place]];
    });
    const fits = (shown += file.lines.length) <= LINES_STEP || at === 0;
    const setOpen = (isOpen: boolean) => choose(new Map(chosen).set(mark, isOpen));
    return {
      file,
      anchor: `file-${at}`,
      placed,
      isViewed: marks.has(mark),
      isOpen: chosen.get(mark) ?? (!marks.has(mark) && (fits || placed.length > 0)),
      setOpen,
      setViewed(isViewed) {
        viewed.change((all) => (isViewed ? [...all, mark].slice(-VIEWED_MAX) : all.filter((other) => other !== mark)));
        setOpen(!isViewed);
      },
    };
  });
}
