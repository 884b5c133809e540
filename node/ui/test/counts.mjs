// Projects, Tasks, Inbox, Queue and Budgets count a mixed set of tasks alike, and each count leads to that many rows.
// Argument: the context of another developer, who is called colleague.

import assert from "node:assert/strict";
import { act, cli, follow, go, inspect, items, run, scenario, sees, serve, texts, until, visit } from "./browser.mjs";

const colleague = ["--context", process.argv[2]];

/** The tasks behind each count of the project. The archived one is in none. */
const GROUPS = {
  "needs you": ["asks", "fails", "held"],
  working: ["works"],
  queued: ["unplaced"],
  "ready for review": ["changes"],
  done: ["stopped"],
};

function task(words, script, context) {
  const launch = `launch web --detach --isolation process --name ${words} --task`.split(" ");
  return run([...launch, script, "--", "claude", "--allowedTools=Bash"], context);
}

const reaches = (name, state) =>
  until(`${name} to be ${state}`, async () => (await items(`sessions show ${name}`))[0].state === state);

/** Waits until the elements have exactly these texts, in any order. */
const has = (page, selector, wanted) =>
  until(
    `${selector}: ${wanted}`,
    async () => String((await texts(page, selector)).sort()) === String(wanted.toSorted()),
  );

async function listsTasks(page, names) {
  await until(`${names.length} rows`, async () => (await page.locator(".row").count()) === names.length);
  for (const name of names)
    await page
      .locator(".row")
      .getByText(new RegExp(`${name}( ·|$)`))
      .first()
      .waitFor();
}

async function fill() {
  await cli("quotas set web max-runners 20");
  await task("changes", "run: echo a >a ;; say: It is added.");
  await task("asks", "say: Which database shall I use?");
  for (const name of ["fails", "archived"]) await task(`${name} --check false --check-rounds 0`, "run: echo b >b");
  await until(
    "four results",
    async () => (await items("sessions")).filter((it) => it.closed && it.result).length === 4,
  );
  for (const name of ["works", "stopped"]) {
    await task(name, "run: sleep 600");
    await reaches(name, "working");
  }
  await cli("kill stopped");
  await task("unplaced --label nowhere=yes", "say: Never.");
  // It is not used up, but too small for any request.
  await cli("budget set --scope user:colleague monthly 10");
  await task("held", "say: Never.", colleague);
  await reaches("held", "parked");
}

async function archive(page) {
  await go(page, "#/sessions/archived/details");
  await act(page, "Archive");
  await page.locator(".titles .badge", { hasText: "Archived" }).waitFor();
}

async function projectsAndTasks(page) {
  const counts = Object.entries(GROUPS).map(([label, names]) => `${names.length} ${label}`);
  for (const [at, names] of Object.values(GROUPS).entries()) {
    await go(page, "#/projects");
    await has(page, ".counts a", counts);
    await follow(page, counts[at]);
    await listsTasks(page, names);
  }
  await go(page, "#/sessions");
  await listsTasks(page, Object.values(GROUPS).flat());
  assert.deepEqual(await texts(page, ".tile strong"), ["3", "1", "1", "1", "0", "1"]);
  await has(page, ".row .when .badge", ["needs answer", "checks failed", "budget", "working", "queued"]);
  await inspect(page, "counts-tasks");
  await follow(page, "1 archived");
  await listsTasks(page, ["archived"]);
}

async function inbox(page) {
  await go(page, "#/inbox");
  await page.getByLabel("Whose work").selectOption("all");
  await has(page, ".entries .name", [...GROUPS["needs you"], ...GROUPS["ready for review"]]);
  await has(page, "nav .count.inbox", ["4"]);
  await has(page.getByRole("region", { name: "Waiting for your reply" }), ".name", ["asks"]);
  const held = page.locator(".entries > li", { hasText: "user:colleague" });
  await follow(held, "See budgets");
}

async function budgetsAndQueue(page) {
  const card = page.locator(".budget", { hasText: "User colleague" });
  await sees(card, "It holds 1 task");
  await inspect(page, "counts-budgets");
  await follow(card, "1 task");
  await listsTasks(page, ["held"]);
  await sees(page.locator(".explanation"), "user:colleague");
  assert.doesNotMatch(await page.innerText(".explanation"), /fits|It is running/);
  await follow(page, "Show the whole queue");
  await listsTasks(page, ["held", "unplaced"]);
  await has(page, "nav .count.queue", ["2"]);
  await inspect(page, "counts-queue");
  await follow(page, "1 queued");
  await listsTasks(page, GROUPS.queued);
}

await scenario(async () => {
  await fill();
  const page = await visit(await serve().link());
  for (const step of [archive, projectsAndTasks, inbox, budgetsAndQueue]) await step(page);
});
