// Keys that work everywhere. None of them answers or changes anything.

import { signal } from "@preact/signals";
import { Dialog } from "./parts/Dialog";
import { go } from "./state/route";

export const PLACES = [
  "inbox",
  "sessions",
  "projects",
  "hosts",
  "queue",
  "budgets",
  "outcomes",
  "cluster",
  "audit",
] as const;
export const showsKeys = signal(false);

let leaderAt = -Infinity;

function step(by: number): void {
  const rows = [...document.querySelectorAll<HTMLElement>("main .row")];
  const at = rows.indexOf(document.activeElement as HTMLElement);
  const top = document.querySelector("main .list")?.getBoundingClientRect().top ?? 0;
  const next = at < 0 ? rows.find((row) => row.getBoundingClientRect().top >= top) : rows[at + by];
  next?.focus({ preventScroll: true });
  next?.scrollIntoView({ block: "nearest" });
}

function handle({ key, target, timeStamp }: KeyboardEvent): boolean {
  const element = target as HTMLElement;
  if (element.matches("input[type=search]") && (key === "ArrowDown" || key === "Enter")) return (step(1), true);
  if (element.closest("input, textarea, select, dialog")) return false;
  const place = timeStamp - leaderAt < 1500 && PLACES.find((place) => place[0] === key);
  leaderAt = key === "g" ? timeStamp : -Infinity;
  const inList = element.matches(".row");
  if (place) go(`#/${place}`);
  else if (key === "?") showsKeys.value = true;
  else if (key === "n") go("#/new");
  else if (key === "/") document.querySelector<HTMLElement>("input[type=search]")?.focus();
  else if (key === "j" || (inList && key === "ArrowDown")) step(1);
  else if (key === "k" || (inList && key === "ArrowUp")) step(-1);
  else return false;
  return true;
}

addEventListener("keydown", (event) => {
  if (!event.ctrlKey && !event.metaKey && !event.altKey && handle(event)) event.preventDefault();
});

const KEYS = [
  ...PLACES.map((place) => [`g ${place[0]}`, `Go to ${place === "sessions" ? "tasks" : place}`]),
  ["n", "Start a task"],
  ["/", "Filter"],
  ["j k", "Next and previous row"],
  ["Enter", "Open the row"],
  ["Ctrl+]", "Leave the terminal"],
  ["?", "This list"],
];

export function Keys() {
  const close = () => (showsKeys.value = false);
  return (
    <Dialog title="Keyboard" onClose={close}>
      <dl class="keys">
        {KEYS.map(([keys, effect]) => (
          <div>
            <dt>
              {keys!.split(" ").map((key) => (
                <kbd>{key}</kbd>
              ))}
            </dt>
            <dd>{effect}</dd>
          </div>
        ))}
      </dl>
      <div class="buttons">
        <button onClick={close}>Close</button>
      </div>
    </Dialog>
  );
}
