// Who waits for whom. A task is named like its session, unless it has several attempts.

import { rows, type Item } from "../../state/live";

const NAMES_MAX = 12;

const taskOf = (row: Item): string => row.attempt_of || row.name;

function Tasks({ names, all }: { names: string[]; all: Item[] }) {
  const link = (name: string) => {
    const row = all.findLast((row) => taskOf(row) === name);
    return row ? <a href={`#/sessions/${row.id}${row.attempt_of && "/attempts"}`}>{name}</a> : name;
  };
  return (
    <>
      {names.slice(0, NAMES_MAX).map((name, at) => [at > 0 && ", ", link(name)])}
      {names.length > NAMES_MAX && ` and ${names.length - NAMES_MAX} more`}
    </>
  );
}

export function Order({ row }: { row: Item }) {
  const all = [...rows.value.values()].filter(({ project, session }) => session && project === row.project);
  const waiting = [...new Set(all.filter(({ after }) => after?.includes(taskOf(row))).map(taskOf))];
  const after = row.after ?? [];
  if (after.length + waiting.length === 0) return null;
  return (
    <p class="note queued order">
      {after.length > 0 && (
        <>
          It waits for <Tasks names={after} all={all} />.{" "}
        </>
      )}
      {waiting.length > 0 && (
        <>
          <Tasks names={waiting} all={all} /> {waiting.length === 1 ? "waits" : "wait"} for{" "}
          {row.attempt_of ? "the chosen attempt" : "it"}.
        </>
      )}
    </p>
  );
}
