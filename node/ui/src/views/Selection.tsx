// Actions on several tasks at once. Each task gets its own request, and its own answer.

import { useState } from "preact/hooks";
import { change, Failure } from "../api/http";
import { count, number, sentence } from "../format";
import { FormDialog } from "../parts/Ask";
import { Prose } from "../parts/small";
import { kindOf } from "../state/groups";
import type { Item } from "../state/live";
import { hasOpenPull } from "./session/offers";

const NAMES_MAX = 12;

interface Bulk {
  verb: string;
  done: string;
  effect: string;
  isDanger?: boolean;
  applies(row: Item): unknown;
  run(row: Item): Promise<unknown>;
}

const BULKS: Bulk[] = [
  {
    verb: "Publish",
    done: "being published",
    effect: "The work of each becomes a pull request, with the agent's title and description.",
    applies: (row) => kindOf(row) === "changes",
    run: ({ id }) => change("PublishSession", { session_id: id }),
  },
  {
    verb: "Update",
    done: "being updated",
    effect:
      "Each merges its target branch, and is checked again. A conflict or a failure calls the model, which costs money.",
    applies: (row) => row.stage === "review" && !row.live && row.base,
    run: ({ id }) => change("ContinueTask", { task: id, action: { fetch: {} } }),
  },
  {
    verb: "Archive",
    done: "archived",
    effect: "They leave the lists and the inbox, and keep their conversations and files.",
    applies: (row) => row.session && !row.live && !row.is_archived,
    run: ({ id }) => change("ArchiveSession", { session: id }),
  },
  {
    verb: "Unarchive",
    done: "back in the list",
    effect: "They return to the lists.",
    applies: (row) => row.is_archived,
    run: ({ id }) => change("ArchiveSession", { session: id, undo: true }),
  },
  {
    verb: "Stop",
    done: "asked to stop",
    effect: "Their conversations and files are kept. On a host that does not answer, the stop stays pending.",
    isDanger: true,
    applies: (row) => row.live,
    run: ({ runner }) => change("KillRunners", { runners: [runner] }),
  },
  {
    verb: "Delete",
    done: "deleted",
    effect: "Their conversations and files are deleted for good.",
    isDanger: true,
    applies: (row) => row.session && !row.live && !hasOpenPull(row),
    run: ({ id }) => change("DeleteSession", { session_id: id }),
  },
];

interface Props {
  /** The rows that the list has now. A row that a search hides is never acted on. */
  listed: Item[];
  selected: ReadonlySet<string>;
  select(ids: string[]): void;
}

export function Selection({ listed, selected, select }: Props) {
  const chosen = listed.filter(({ id }) => selected.has(id));
  // Fixed when the dialog opens, so that it acts on the tasks that it names.
  const [asked, ask] = useState<{ bulk: Bulk; tasks: Item[]; skipped: number }>();
  const isAll = chosen.length > 0 && chosen.length === listed.length;
  return (
    <div class="chips selection" role="group" aria-label="Selected tasks">
      <label class="tick">
        <input type="checkbox" checked={isAll} onChange={() => select(isAll ? [] : listed.map(({ id }) => id))} />
        All {number(listed.length)}
      </label>
      {BULKS.map((bulk) => {
        const tasks = chosen.filter(bulk.applies);
        return (
          tasks.length > 0 && (
            <button key={bulk.verb} onClick={() => ask({ bulk, tasks, skipped: chosen.length - tasks.length })}>
              {bulk.verb} {number(tasks.length)}
            </button>
          )
        );
      })}
      {asked && <Confirmation {...asked} select={select} close={() => ask(undefined)} />}
    </div>
  );
}

interface ConfirmationProps extends Pick<Props, "select"> {
  bulk: Bulk;
  tasks: Item[];
  skipped: number;
  close(): void;
}

function Confirmation({ bulk, tasks, skipped, select, close }: ConfirmationProps) {
  const [tried, setTried] = useState(0);
  const [abort] = useState(new AbortController());
  const submit = async () => {
    const refused: [Item, Failure][] = [];
    let done = 0;
    for (const row of tasks) {
      // Without an answer from the cluster, each further task would only wait as long.
      if (abort.signal.aborted || refused.at(-1)?.[1].passing) break;
      await bulk.run(row).then(
        () => done++,
        (error) => refused.push([row, Failure.of(error)]),
      );
      setTried(done + refused.length);
    }
    select([...refused.map(([row]) => row), ...tasks.slice(done + refused.length)].map(({ id }) => id));
    return (
      done < tasks.length && (
        <>
          <p>
            {number(done)} of {count(tasks.length, "task")} {done === 1 ? "is" : "are"} {bulk.done}. The others stay
            selected.
          </p>
          {refused.slice(0, NAMES_MAX).map(([{ id, name }, { message }]) => (
            <p key={id} class="note failed">
              <a href={`#/sessions/${id}`}>{name}</a>: <Prose text={sentence(message)} />
            </p>
          ))}
        </>
      )
    );
  };
  const names = tasks.slice(0, NAMES_MAX).map(({ name }) => name);
  return (
    <FormDialog
      title={`${bulk.verb} ${count(tasks.length, "task")}?`}
      verb={bulk.verb}
      isDanger={bulk.isDanger}
      submit={submit}
      close={() => (abort.abort(), close())}
    >
      <p>
        <strong>{names.join(", ")}</strong>
        {tasks.length > NAMES_MAX && ` and ${number(tasks.length - NAMES_MAX)} more`}
      </p>
      <p>{bulk.effect}</p>
      {skipped > 0 && <p class="quiet">It does not apply to {count(skipped, "other selected task")}.</p>}
      {tried > 0 && <progress aria-label="Progress" value={tried} max={tasks.length} />}
    </FormDialog>
  );
}
