// A patch of git, taken apart.

export interface Line {
  kind: "added" | "removed" | "same" | "hunk";
  text: string;
  before?: number;
  after?: number;
}

export interface File {
  path: string;
  /** Such as "new" or "renamed from a.txt". */
  notes: string[];
  added: number;
  removed: number;
  lines: Line[];
}

const ESCAPES: Record<string, string> = { a: "\x07", b: "\b", f: "\f", n: "\n", r: "\r", t: "\t", v: "\v" };

/** Git writes unusual names as C strings, with their bytes in octal. */
function unquote(name: string): string {
  if (!name.startsWith('"')) return name;
  const decode = (run: string) =>
    new TextDecoder().decode(Uint8Array.from(run.split("\\").slice(1), (digits) => parseInt(digits, 8)));
  return name
    .slice(1, -1)
    .replace(/((?:\\[0-7]{3})+)|\\(.)/g, (_, run?: string, letter?: string) =>
      run ? decode(run) : (ESCAPES[letter!] ?? letter!),
    );
}

function header(file: File, line: string): void {
  if (line.startsWith("new file")) file.notes.push("new");
  else if (line.startsWith("deleted file")) file.notes.push("deleted");
  else if (line.startsWith("Binary files")) file.notes.push("binary");
  else if (line.startsWith("new mode ")) file.notes.push(`mode ${line.slice(-3)}`);
  else if (line.startsWith("rename from ")) file.notes.push(`renamed from ${unquote(line.slice(12))}`);
  else if (line.startsWith("rename to ")) file.path = unquote(line.slice(10));
}

/** For hunks that come without the lines that name their file. */
export const parseHunks = (path: string, hunks: string): File => ({
  ...parse(`diff --git a/_ b/_\n${hunks}`)[0]!,
  path,
});

export function parse(patch: string): File[] {
  const files: File[] = [];
  let [before, after] = [0, 0];
  for (const line of patch.replace(/\n$/, "").split("\n")) {
    const file = files.at(-1);
    const hunk = /^@@ -(\d+)\S* \+(\d+)/.exec(line);
    const text = line.slice(1).replace(/\r$/, "");
    if (line.startsWith("diff --git ")) {
      // Both names are the same, unless a later line tells of a renaming.
      const names = line.slice(11);
      files.push({
        path: unquote(names.slice(0, names.length >> 1)).slice(2),
        notes: [],
        added: 0,
        removed: 0,
        lines: [],
      });
    } else if (!file) {
      continue;
    } else if (hunk) {
      [before, after] = [Number(hunk[1]), Number(hunk[2])];
      file.lines.push({ kind: "hunk", text: line });
    } else if (file.lines.length === 0) {
      header(file, line);
    } else if (line[0] === "+") {
      file.added++;
      file.lines.push({ kind: "added", text, after: after++ });
    } else if (line[0] === "-") {
      file.removed++;
      file.lines.push({ kind: "removed", text, before: before++ });
    } else {
      file.lines.push(
        line[0] === "\\" ? { kind: "hunk", text } : { kind: "same", text, before: before++, after: after++ },
      );
    }
  }
  return files;
}
