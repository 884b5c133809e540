// The node's messages name commands. Where the page has a control for one, it names and links that control instead.

/** `$1` stands for the name that the command was given. The first match counts. */
const CONTROLS: [command: RegExp, label: string, path: string][] = [
  [/^budget (?:set|remove|status)$/, "the Budgets page", "budgets"],
  [/^quotas set\b/, "“Quotas” on the Budgets page", "budgets"],
  [/^hosts$/, "the Hosts page", "hosts"],
  [/^hosts uncordon ([\w.-]+)$/, "“Uncordon” on the host $1", "hosts?q=$1"],
  [/^(?:hosts|runners) declare-dead\b/, "“Declare dead” on the Hosts page", "hosts"],
  [/^(?:status|cluster status|health)$/, "the Cluster page", "cluster"],
  [/^inbox$/, "the inbox", "inbox"],
  [/^sessions$/, "the list of tasks", "sessions"],
  [/^runners ([\w.-]+)$/, "the list of tasks", "sessions?q=project:$1&live=1"],
  [/^(?:projects|schedules|pr)$/, "the project's page", "projects"],
  [/^init$/, "“Setup” on the project's page", "projects"],
  [/^forge (?:dis)?connect ([\w.-]+)$/, "the page of project $1", "projects/$1"],
  [/^projects set ([\w.-]+) --repo URL$/, "“Edit” on the page of project $1", "projects/$1?edit=1"],
  [/^secrets (?:set|remove) GIT_TOKEN --project ([a-z\d][\w.-]*)$/, "the git settings of $1", "projects/$1?edit=1"],
  [/^secrets (?:set|remove) \w+ --project ([a-z\d][\w.-]*)$/, "“Keys” in project $1", "projects/$1/keys"],
  [/^secrets (?:set|remove) (?!GIT_)\w+$/, "“Keys” in Settings", "settings"],
  [/^providers set$/, "“Model providers” in Settings", "settings"],
  [/^explain ([\w.-]+)$/, "the Details tab", "sessions/$1/details"],
  [/^(?:logs|attach) ([\w.-]+)$/, "the Terminal tab", "sessions/$1/terminal"],
  [/^sessions (?:choose|attempts) ([\w.-]+)$/, "the Attempts tab", "sessions/$1/attempts"],
  [/^kill ([\w.-]+)$/, "“Stop” on the task's page", "sessions/$1"],
  [
    /^(?:run --continue|resume|unpause|pr|sessions show) ([\w.-]+)(?: -m)?(?: [A-Z]+)?$/,
    "the page of $1",
    "sessions/$1",
  ],
];

export interface Piece {
  text: string;
  isCode?: boolean;
  href?: string;
}

function controlOf(code: string, project?: string): Piece | undefined {
  const [, words = ""] = /^stratavore (.+)/.exec(code) ?? [];
  for (const [command, label, path] of CONTROLS) {
    const found = command.exec(words);
    if (!found) continue;
    const named = (text: string) => text.replace("$1", found[1]!);
    return { text: named(label), href: `#/${path === "projects" && project ? `${path}/${project}` : named(path)}` };
  }
  return undefined;
}

/** Splits a message at its backticks. `project` is the one that it is about, if that is known. */
export function piecesOf(message: string, project?: string): Piece[] {
  // A next step that is only a command has no backticks.
  const parts = message.replace(/(^|next: )(stratavore [^`]+?)(\.?)$/i, "$1`$2`$3").split("`");
  const pieces: Piece[] = parts.map((text, at) => ({ text, isCode: at % 2 === 1 }));
  for (let at = 1; at < parts.length; at += 2) {
    // "in your clone" or "on the target branch": it needs the files of the person's own machine.
    const control = !/^ (?:in|on) (?:your|the) /.test(parts[at + 1] ?? "") && controlOf(parts[at]!, project);
    if (!control) continue;
    pieces[at] = control;
    pieces[at - 1] = { text: parts[at - 1]!.replace(/\brun $/, "use ").replace(/\bRun $/, "Use ") };
  }
  return pieces;
}

/** For a line that cannot have links. */
export const withControls = (message: string): string =>
  piecesOf(message)
    .map(({ text }) => text)
    .join("");
