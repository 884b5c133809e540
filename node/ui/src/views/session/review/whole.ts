// Fetches the unchanged lines of a file that has come into sight, for its syntax colours.

import { useEffect, useState } from "preact/hooks";
import type { Line } from "../../../diff/patch";
import { hasGaps } from "../../../diff/syntax";
import { hasColours, isColourable, languageOf } from "../../../text/colours";
import type { Reviewed } from "./FileDiff";

/** One at a time, which leaves the browser's connections and the node to what a person has asked for. */
let queue: Promise<unknown> = Promise.resolve();

export function useWhole({ file, mark, anchor, isOpen, readWhole }: Reviewed): Line[] | undefined {
  const [read, setRead] = useState<{ mark: string; lines?: Line[] }>();
  const isWanted =
    isOpen && read?.mark !== mark && hasColours() && isColourable([], languageOf(file.path)) && hasGaps(file.lines);
  useEffect(() => {
    const element = document.getElementById(anchor);
    if (!isWanted || !element) return;
    const abort = new AbortController();
    const observer = new IntersectionObserver((entries) => {
      if (!entries.some(({ isIntersecting }) => isIntersecting)) return;
      observer.disconnect();
      queue = queue
        .then(async () => abort.signal.aborted || setRead({ mark, lines: await readWhole(abort.signal) }))
        // Each hunk then keeps the colours that it has by itself.
        .catch(() => {});
    });
    observer.observe(element);
    return () => (observer.disconnect(), abort.abort());
  }, [isWanted, mark]);
  return read?.mark === mark ? read.lines : undefined;
}
