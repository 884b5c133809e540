// What a reader must know about a diff: why it may be old, and what it leaves out.

import type { GetDiffResponse } from "../../../api/types";
import { number, revealed, sentence } from "../../../format";
import { Prose } from "../../../parts/small";
import { setParameter } from "../../../state/route";
import { skippedFiles } from "./files";

const UNFOLDED_LENGTH_MAX = 120;

/** A long list of paths is folded behind the words that introduce it. */
function Note({ text }: { text: string }) {
  const colon = text.indexOf(": ");
  if (text.length <= UNFOLDED_LENGTH_MAX || colon < 0) {
    return (
      <p class="note">
        <Prose text={text} />
      </p>
    );
  }
  return (
    <details class="note">
      <summary>
        <Prose text={text.slice(0, colon)} />
      </summary>
      <Prose text={text.slice(colon + 2)} />
    </details>
  );
}

export function DiffNotes({ diff }: { diff: GetDiffResponse }) {
  return (
    <>
      {diff.notes.map((note) => (
        <Note text={sentence(revealed(note))} />
      ))}
    </>
  );
}

export function FilePages({ diff }: { diff: GetDiffResponse }) {
  const skipped = skippedFiles();
  const end = skipped + diff.files.length;
  if (diff.files.length === diff.files_changed) return null;
  return (
    <div class="note buttons">
      <span>
        {end > skipped
          ? `Files ${number(skipped + 1)} to ${number(end)} of ${number(diff.files_changed)}`
          : "There are no further files."}
      </span>
      {skipped > 0 && <button onClick={() => setParameter("skip", "")}>First files</button>}
      {end < diff.files_changed && <button onClick={() => setParameter("skip", String(end))}>Next files</button>}
    </div>
  );
}
