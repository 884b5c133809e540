// The tasks that a new one builds on, or is another try of.

import type { ResolveLaunchResponse } from "../../api/types";
import { revealed, sentence } from "../../format";
import { Prose } from "../../parts/small";
import { rows } from "../../state/live";
import { retryOf, type Draft } from "./draft";
import { Tick } from "./Field";

interface Props {
  typed: Draft;
  resolved?: ResolveLaunchResponse;
  set(changes: Draft): void;
}

/** The failed task that this is another try of. */
export function replacedBy({ retries }: Draft) {
  const row = rows.value.get(retries ?? "");
  return row?.stage === "needs_you" && !row.live ? row : undefined;
}

export function Origin({ typed, resolved, set }: Props) {
  const { after = [] } = typed;
  const earlier = replacedBy(typed);
  return (
    <>
      {after.length > 0 && (
        <p class="note">
          It builds on <strong>{after.join(", ")}</strong>, and starts when {after.length > 1 ? "all have" : "that has"}{" "}
          succeeded.{" "}
          <button type="button" class="link" onClick={() => set({ after: undefined })}>
            Start by itself
          </button>
        </p>
      )}
      {typed.retries && <Inherited typed={typed} resolved={resolved} set={set} />}
      {earlier && (
        <Tick
          label={`Archive ${earlier.name}, which this replaces`}
          checked={!typed.keepsEarlier}
          onChange={(archives) => set({ keepsEarlier: !archives })}
        />
      )}
    </>
  );
}

/** What the earlier task had that the form has no field for. */
function Inherited({ typed, resolved, set }: Props) {
  const { inherited = [], notes = [] } = resolved ?? {};
  const name = rows.value.get(typed.retries!)?.name ?? "the deleted task";
  if (!retryOf(typed))
    return (
      <p class="note waiting">
        It gets only what this form shows, and no uploaded files, variables or other settings of {name}.{" "}
        {retryOf({ ...typed, inheritsNothing: false }) && (
          <button type="button" class="link" onClick={() => set({ inheritsNothing: undefined })}>
            Take them over
          </button>
        )}
      </p>
    );
  return (
    <>
      {inherited.length > 0 && (
        <p class="note">
          From <strong>{name}</strong> it also gets: {revealed(inherited.join(", "))}.{" "}
          <button type="button" class="link" onClick={() => set({ inheritsNothing: true })}>
            Leave them out
          </button>
        </p>
      )}
      {notes.map((note) => (
        <p key={note} class="note waiting">
          <Prose text={sentence(revealed(note))} />
        </p>
      ))}
    </>
  );
}
