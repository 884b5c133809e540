import { useMemo, useState } from "preact/hooks";
import { count, number, revealed, sentence } from "../../format";
import { Age, Choice, Empty, Loaded, Prose } from "../../parts/small";
import type { Item } from "../../state/live";
import { useQuery } from "../../state/query";
import { parameter } from "../../state/route";
import { parse, type File } from "./patch";

/** Files are open until so many lines are shown, and a file shows so many at a time. */
const LINES_STEP = 1500;
const SIGNS = { added: "+", removed: "−", same: " ", hunk: "" };

export function Changes({ row }: { row: Item }) {
  const turn = Math.max(0, Number.parseInt(parameter("turn")) || 0);
  const isPast = turn > 0 && turn < row.turns;
  const query = useQuery(
    "GetDiff",
    { session: row.id, turn, fresh: !isPast },
    { after: isPast || `${row.turns} ${row.files_changed}` },
  );
  const files = useMemo(() => parse(query.data?.patch ?? ""), [query.data?.patch]);
  const turns = Array.from({ length: Math.min(row.turns, 2000) }, (_, at) => row.turns - at).map(
    (turn) => [String(turn), `Turn ${turn}`] as const,
  );
  const running = ["working", "waiting", "throttled"].includes(row.state)
    ? [[String(row.turns + 1), `Turn ${row.turns + 1}, so far`] as const]
    : [];
  const sum = (key: "added" | "removed") => files.reduce((sum, file) => sum + file[key], 0);
  let shown = 0;
  return (
    <div class="pane stack">
      <div class="toolbar">
        <Choice name="turn" label="Changes of" options={[["", "All turns"], ...running, ...turns]} />
        {files.length > 0 && (
          <span>
            {count(query.data!.truncated ? query.data!.files_changed : files.length, "file")}{" "}
            <Sums added={sum("added")} removed={sum("removed")} />
          </span>
        )}
        <span class="quiet wide-only">
          {Boolean(query.data?.stored_at_unix_ms) && (
            <>
              stored <Age at={query.data!.stored_at_unix_ms} ago />
            </>
          )}
        </span>
        <button onClick={query.refresh}>Refresh</button>
      </div>
      <Loaded query={query}>
        {(diff) => (
          <>
            {diff.notes.map((note) => (
              <p class="note">
                <Prose text={sentence(revealed(note))} />
              </p>
            ))}
            {files.length === 0 && (
              <Empty icon="check" title={turn ? "This turn has changed no file" : "No file has changed"}>
                <p>What the session adds, edits or deletes appears here, turn by turn.</p>
              </Empty>
            )}
            {files.map((file, at) => (
              <FileDiff
                key={`${turn} ${at} ${file.path}`}
                file={file}
                isOpen={(shown += file.lines.length) <= LINES_STEP || at === 0}
              />
            ))}
            {diff.truncated && (
              <div class="note waiting">
                <p>
                  This diff is too long for the page. All of it:{" "}
                  <code>
                    stratavore sessions diff {row.name} {turn || ""}
                  </code>
                </p>
                <details>
                  <summary>Changed files</summary>
                  <pre class="words">{diff.files.map(({ kind, path }) => `${kind}: ${name(path)}`).join("\n")}</pre>
                </details>
              </div>
            )}
          </>
        )}
      </Loaded>
    </div>
  );
}

const name = (path: string) => revealed(path).replaceAll("\n", "‹U+000A›");

function Sums({ added, removed }: { added: number; removed: number }) {
  return (
    <span class="sums">
      <ins>+{number(added)}</ins> <del>−{number(removed)}</del>
    </span>
  );
}

function FileDiff({ file, isOpen }: { file: File; isOpen: boolean }) {
  const [open, setOpen] = useState(isOpen);
  const [limit, setLimit] = useState(LINES_STEP);
  const lines = useMemo(
    () =>
      open &&
      file.lines.slice(0, limit).map(({ kind, text, before, after }) => (
        <div class={kind}>
          <span class="wide-only" aria-hidden="true">
            {before}
          </span>
          <span aria-hidden="true">{after}</span>
          <span>{SIGNS[kind]}</span>
          <code>{revealed(text)}</code>
        </div>
      )),
    [file, open, limit],
  );
  return (
    <details class="card file" open={open} onToggle={(event) => setOpen(event.currentTarget.open)}>
      <summary>
        <code>{name(file.path)}</code> <span class="quiet">{name(file.notes.join(", "))}</span> <Sums {...file} />
      </summary>
      <div class="diff">{lines}</div>
      {open && file.lines.length > limit && (
        <button onClick={() => setLimit(limit + LINES_STEP)}>
          Show more ({count(file.lines.length - limit, "line")})
        </button>
      )}
    </details>
  );
}
