// Attempts are compared and chosen, the task that waits for them goes on, and the form has the profiles.
// Argument: a path on the host that does not exist. Only the attempt that makes it first passes its check.

import assert from "node:assert/strict";
import {
  cli,
  confirm,
  follow,
  go,
  inspect,
  press,
  scenario,
  sees,
  serve,
  showsLines,
  texts,
  unfold,
  until,
  visit,
} from "./browser.mjs";

const CLAUDE = ["--", "claude", "--allowedTools=Bash"];

async function launch() {
  const script = String.raw`run: if mkdir ${process.argv[2]}; then echo right; else printf 'wrong\ntwice\n'; fi >answer`;
  const check = ["--check", "grep -q right answer", "--check-rounds", "0"];
  await cli(
    "launch web --detach --from . --isolation process --name fix --attempts 2 --choose manual",
    ...check,
    "--task",
    script,
    ...CLAUDE,
  );
  await cli(
    "launch web --detach --isolation process --name after-fix --after fix --task",
    "run: cat answer",
    ...CLAUDE,
  );
  await cli("profiles set careful --description", "Checks its work", "--check", "test -e made", ...CLAUDE);
}

async function order(page) {
  await follow(page, "Tasks");
  await page.locator(".row", { hasText: "after-fix" }).getByText("after fix", { exact: true }).waitFor();
  await inspect(page, "workflow-list");
  await follow(page, "after-fix");
  await sees(page, "It waits for fix.");
  await page.locator(".order").getByRole("link", { name: "fix" }).click();
  await sees(page, "after-fix waits for the chosen attempt.");
}

async function attempts(page) {
  const table = page.getByRole("table", { name: "Attempts" });
  const attempt = (checks) =>
    table.getByRole("row").filter({ has: page.locator("[data-column=Checks]", { hasText: checks }) });
  await attempt("failed").getByText("+2").waitFor();
  await attempt("passed").getByText("+1").waitFor();
  await attempt("failed").getByRole("button", { name: /^Diff/ }).click();
  await showsLines(page, "added", ["wrong", "twice"]);
  await attempt("passed").getByRole("button", { name: /^Diff/ }).click();
  await showsLines(page, "added", ["right"]);
  await inspect(page, "attempts");
  await attempt("passed")
    .getByRole("button", { name: /^Choose/ })
    .click();
  await confirm(page, "Choose");
  await attempt("passed").getByText("chosen").waitFor();
  await go(page, "#/sessions/after-fix/conversation");
  await page.locator(".call summary", { hasText: "cat answer" }).click();
  assert.equal(await page.locator(".call .result").textContent(), "right");
}

async function profile(page) {
  await go(page, "#/new");
  await unfold(page);
  await page.getByLabel("Profile").selectOption("careful");
  await sees(page, "Checks its work");
  assert.equal(await page.getByLabel("Runs as").inputValue(), "task");
  await page.getByLabel("Describe the task").fill("run: touch made");
  await page.getByLabel("Isolation").selectOption("PROCESS");
  await page.getByLabel("Works in").selectOption("SCRATCH");
  await inspect(page, "start-with-profile");
  await press(page, "Start");
  await follow(page, "Changes");
  await until("the profile's check", async () => String(await texts(page, ".checks li")) === "test -e madepassed");
}

await scenario(async () => {
  await launch();
  const page = await visit(await serve().link());
  for (const step of [order, attempts, profile]) await step(page);
});
