// Tool calls: folded to a line each, and edits as small diffs.

import { structuredPatch } from "diff";
import type { ComponentChildren } from "preact";
import { useMemo, useState } from "preact/hooks";
import type { FileEdit } from "../../../api/types";
import { Lines, Sums } from "../../../diff/Lines";
import { parseHunks, type File, type Line } from "../../../diff/patch";
import { count, fileName, revealed } from "../../../format";
import { Icon } from "../../../parts/Icon";
import { Badge } from "../../../parts/small";
import { editsOf, hasFailed, type Step } from "./turns";

/** More calls in a row are folded together. */
const CALLS_SHOWN = 2;
const LINES_SHOWN = 14;

/** The tool's name, and what it was given. */
function split({ call }: Step): [string, string] {
  const [, name, input] = /^([\w.-]{1,80}): (.*)$/s.exec(call?.text ?? "") ?? [];
  return name ? [name, input!] : call ? ["", call.text] : ["Result", ""];
}

/** Makes paths relative to the session's tree, or to the one that it had before a fork or a move. */
const shortened = (text: string, tree: string): string =>
  (tree ? text.replaceAll(`${tree}/`, "") : text).replace(/(?<!\S)\/\S*\/sessions\/[0-9a-f-]{36}\/tree\//g, "");

/** Its content is made when it is first opened. */
function Fold({
  name,
  summary,
  children,
}: {
  name: string;
  summary: ComponentChildren;
  children(): ComponentChildren;
}) {
  const [wasOpened, setOpened] = useState(false);
  return (
    <details class={name} onToggle={() => setOpened(true)}>
      <summary>
        <Icon name="fold" />
        {summary}
      </summary>
      {wasOpened && children()}
    </details>
  );
}

export function Steps({ steps, tree }: { steps: Step[]; tree: string }) {
  const edits = editsOf(steps[0]!);
  if (steps.length === 1 && edits.length > 0 && !hasFailed(steps[0]!))
    return (
      <>
        {edits.map((edit) => (
          <Edit edit={edit} tree={tree} />
        ))}
      </>
    );
  const calls = () => steps.map((step) => <Call key={step.key} step={step} tree={tree} />);
  if (steps.length <= CALLS_SHOWN) return <div class="calls">{calls()}</div>;
  const failures = steps.filter(hasFailed).length;
  const names = [...new Set(steps.map((step) => split(step)[0]))].filter(Boolean);
  const summary = (
    <>
      <strong>{count(steps.length, "tool call")}</strong>
      <span class="line">{names.join(", ")}</span>
      {failures > 0 && <Badge tone="failed">{failures} failed</Badge>}
    </>
  );
  return (
    <Fold name="calls" summary={summary}>
      {calls}
    </Fold>
  );
}

function Call({ step, tree }: { step: Step; tree: string }) {
  const [name, input] = split(step);
  const summary = (
    <>
      {name && <strong>{name}</strong>}
      <code class="line">{revealed(shortened(input || (step.result?.text ?? ""), tree).slice(0, 300))}</code>
      {hasFailed(step) && <Badge tone="failed">failed</Badge>}
    </>
  );
  return (
    <Fold name="call" summary={summary}>
      {() => (
        <>
          {input && <pre tabIndex={0}>{revealed(input)}</pre>}
          {editsOf(step).map((edit) => (
            <Edit edit={edit} tree={tree} />
          ))}
          {step.result && (
            <pre class="result" tabIndex={0}>
              {revealed(step.result.text)}
            </pre>
          )}
        </>
      )}
    </Fold>
  );
}

function fileOf({ path, patch, before, after }: FileEdit): File {
  if (patch) return parseHunks(path, patch);
  const ended = (text: string) => (text && !text.endsWith("\n") ? `${text}\n` : text);
  const signed = (sign: string, text: string) =>
    ended(text)
      .split("\n")
      .slice(0, -1)
      .map((line) => sign + line);
  // Texts that are too different to be compared in time are shown one after the other.
  const compared =
    before && after && structuredPatch("", "", ended(before), ended(after), "", "", { context: 1000, timeout: 50 });
  const lines = compared
    ? compared.hunks.flatMap(({ lines }) => lines)
    : [...signed("-", before), ...signed("+", after)];
  const file = parseHunks(path, ["@@ -1 +1 @@", ...lines].join("\n"));
  // Where in the file a replaced text stands is not known.
  const unnumbered = ({ kind, text }: Line): Line => ({ kind, text });
  return { ...file, lines: before && after ? file.lines.map(unnumbered) : file.lines };
}

function Edit({ edit, tree }: { edit: FileEdit; tree: string }) {
  const [isWhole, setWhole] = useState(false);
  const file = useMemo(() => fileOf(edit), [edit]);
  const rest = isWhole || file.lines.length < LINES_SHOWN + 5 ? 0 : file.lines.length - 1 - LINES_SHOWN;
  // The first line is the header of a hunk, which says nothing that the numbers do not.
  const lines = useMemo(() => file.lines.slice(1, file.lines.length - rest), [file, rest]);
  return (
    <div class="edit">
      <p>
        <Icon name="edit" />
        <code>{fileName(shortened(edit.path, tree))}</code>
        <Sums {...file} />
      </p>
      <Lines path={edit.path} lines={lines} />
      {rest > 0 && (
        <button class="more" onClick={() => setWhole(true)}>
          Show {count(rest, "more line")}
        </button>
      )}
      {edit.truncated && <p class="quiet">This edit is too long to show whole. The turn's changes have all of it.</p>}
    </div>
  );
}
