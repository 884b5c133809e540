// What the node has said in answer to a start or a message. It describes that moment, so only warnings stay.

import { useEffect } from "preact/hooks";
import { revealed, sentence } from "../../format";
import { Icon } from "../../parts/Icon";
import { Prose } from "../../parts/small";
import type { Item } from "../../state/live";
import { launchNotes } from "../../state/notes";

const READING_MS = 30_000;

export function LaunchNotes({ row }: { row: Item }) {
  const { id, notes } = launchNotes.value;
  const isShown = id === row.id && row.live && notes.length > 0;
  const keep = (notes: string[]) => (launchNotes.value = { id, notes });
  useEffect(() => {
    const warnings = notes.filter((note) => note.startsWith("warning:"));
    if (!isShown || row.is_queued || warnings.length === notes.length) return;
    const timer = setTimeout(() => keep(warnings), READING_MS);
    return () => clearTimeout(timer);
  }, [notes, isShown, row.is_queued]);
  if (!isShown) return null;
  return (
    <div class="note waiting launch-notes">
      <div>
        {notes.map((note) => (
          <p key={note}>
            <Prose text={sentence(revealed(note))} />
          </p>
        ))}
      </div>
      <button class="plain" title="Dismiss" aria-label="Dismiss these notes" onClick={() => keep([])}>
        <Icon name="cross" />
      </button>
    </div>
  );
}
