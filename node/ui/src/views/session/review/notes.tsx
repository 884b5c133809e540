// What a reader must know about a diff: why it may be old, and what it leaves out.

import type { GetDiffResponse } from "../../../api/types";
import { fileName, revealed, sentence } from "../../../format";
import { Prose } from "../../../parts/small";

export function DiffNotes({ diff }: { diff: GetDiffResponse }) {
  return (
    <>
      {diff.notes.map((note) => (
        <p class="note">
          <Prose text={sentence(revealed(note))} />
        </p>
      ))}
    </>
  );
}

export function Truncation({ diff, name, turn }: { diff: GetDiffResponse; name: string; turn: number }) {
  if (!diff.truncated) return null;
  return (
    <div class="note waiting">
      <p>
        This diff is too long for the page. All of it:{" "}
        <code>
          stratavore sessions diff {name} {turn || ""}
        </code>
      </p>
      <details>
        <summary>Changed files</summary>
        <pre class="words">{diff.files.map(({ kind, path }) => `${kind}: ${fileName(path)}`).join("\n")}</pre>
      </details>
    </div>
  );
}
