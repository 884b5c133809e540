// An admin ends each wait on the page that shows it. Argument: a viewer's context.

import assert from "node:assert/strict";
import {
  act,
  cli,
  confirm,
  follow,
  go,
  inspect,
  items,
  press,
  run,
  scenario,
  sees,
  serve,
  start,
  texts,
  until,
  visit,
} from "./browser.mjs";
import { card, field, task } from "./operator.mjs";

const [viewer] = process.argv.slice(2);
const SECRET = "confidential";

async function budget(page) {
  await task("first", `say: This is ${SECRET}.`);
  await cli("wait first");
  await go(page, "#/budgets");
  await press(page, "Set a budget");
  await field(page, "Applies to").selectOption("project:web");
  await field(page, "Amount").fill("0.000001");
  await inspect(page, "operating-new-budget");
  await confirm(page, "Set");
  await card(page, "Project web").waitFor();
  await task("held", "say: At last.");
  await go(page, "#/inbox");
  await follow(page, "See budgets");
  await sees(page, "It holds 1 task");
  await inspect(page, "operating-budgets");
  await follow(page, "1 task");
  await page.getByRole("button", { name: /^Raise/ }).waitFor();
  await inspect(page, "operating-queue");
  await page.getByRole("button", { name: /^Raise/ }).click();
  await field(page, "Amount in dollars").fill("50");
  await confirm(page, "Save");
  await cli("wait held");
}

async function limits(page) {
  await task("costly", "run: true ;; say: Paid.", "--max-cost 0.0002");
  await go(page, "#/sessions/costly/conversation");
  for (const [amount, shown] of [
    ["0.0001", "does not let the task go on"],
    ["5", "Paid."],
  ]) {
    await page.getByLabel("New limit in dollars").fill(amount);
    await page.locator(".question button[aria-disabled=false]", { hasText: "Send" }).click();
    await page.locator(".note.failed, .agent-said", { hasText: shown }).waitFor();
  }
  await sees(page, "of $5.00");

  await task("slow", "run: sleep 600", "--max-runtime 5s");
  await go(page, "#/sessions/slow");
  await sees(page, "It was stopped at its time limit.");
  await act(page, "Continue");
  await field(page, "Time limit in minutes").fill("20");
  await field(page, "Your message").fill("run: sleep 6 ;; say: In time.");
  await page.reload();
  await act(page, "Continue");
  await inspect(page, "operating-time-limit");
  await confirm(page, "Continue");
  await sees(page, "up to 20 min");
  await page.locator(".agent-said", { hasText: "In time." }).waitFor();
  await cli("wait slow");
}

async function prompts() {
  const context = ["--context", viewer];
  const words = [
    "runners --all -o json",
    "describe first -o json",
    "audit list -o json",
    "history -o json",
    "schedules -o json",
  ];
  await cli("launch web --isolation process --workspace scratch --cron", "0 3 * * *", "--task", SECRET, "--", "claude");
  for (const line of words) assert.ok(!(await run(line.split(" "), context)).stdout.includes(SECRET), line);
  assert.ok((await cli("audit list -o json")).includes(SECRET));
  const page = await visit(await serve(context).link());
  for (const [place, shown] of [
    ["sessions", "first"],
    ["sessions/first", "runner.started"],
    ["audit", "command=claude"],
    ["projects/web", "0 3 * * *"],
    ["hosts", "host-0"],
    ["budgets", "Quotas"],
    ["new", "Only developers"],
    ["previews", "for developers"],
  ]) {
    await go(page, `#/${place}`);
    await sees(page, shown);
    assert.ok(!(await page.innerText("main")).includes(SECRET), place);
    assert.doesNotMatch(String(await texts(page, "main button")), /Change|Remove|ordon|Select|Set a|Edit/, place);
  }
  return page;
}

async function people(page, ofViewer) {
  await go(page, "#/people");
  await press(page, "Invite");
  await field(page, "Project").selectOption("web");
  await confirm(page, "Make the invitation");
  const [, token, servers] = /^echo '(.+)' \| stratavore login --server (\S+)/.exec(
    await page.getByLabel("Their command").inputValue(),
  );
  await inspect(page, "operating-invitation");
  await confirm(page, "Close");
  const login = start(
    ["login", "--server", servers, "--token-file", "-", "--user", "newcomer", "--config", `${viewer}-newcomer`],
    token,
  );
  assert.equal(await login.exitCode, 0, login.said());
  await sees(page, "developer in web");
  await press(page, "Roles of newcomer");
  await field(page, "Role").selectOption("viewer");
  await confirm(page, "Save");
  await sees(page, "viewer, developer in web");
  await inspect(page, "operating-people");
  await press(page, "Remove guest");
  await confirm(page, "Remove");
  await sees(ofViewer, "This browser is not signed in");
  // For half a second, the node still serves the page's files on the open connection.
  await until("the page itself to be refused", async () => (await ofViewer.reload()).status() === 401);
  await sees(ofViewer, "Stratavore cannot be shown");
}

async function tidy(page) {
  await go(page, "#/sessions?stage=done");
  await press(page, "Select");
  for (const name of ["first", "held"]) await page.getByLabel(`Select ${name}`).check();
  await inspect(page, "operating-selection");
  await press(page, "Delete 2");
  await cli("sessions delete held --yes");
  await confirm(page, "Delete");
  await sees(page, "1 of 2 tasks is deleted.");
  await confirm(page, "Close");

  await cli("new spare --path /");
  await go(page, "#/projects/spare");
  await press(page, "Remove the project");
  await confirm(page, "Remove");
  await page.waitForURL(/projects$/);
  assert.deepEqual(
    (await items("projects")).map(({ name }) => name),
    ["web"],
  );
}

await scenario(async () => {
  const page = await visit(await serve().link());
  for (const step of [budget, limits]) await step(page);
  await people(page, await prompts());
  await tidy(page);
});
