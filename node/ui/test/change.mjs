// The task "hours" has passed with a warning, and its files were edited afterwards. Main has moved on.

import assert from "node:assert/strict";
import { act, confirm, go, inspect, items, press, scenario, sees, serve, until, visit } from "./browser.mjs";

const session = async () => (await items("sessions show hours"))[0];

/** Does something that starts a run, and returns the session when that has ended. */
async function afterRun(start) {
  const { runner } = await session();
  await start();
  await until("the end of the run", async () => {
    const now = await session();
    return now.runner !== runner && now.closed && now.result;
  });
  return session();
}

await scenario(async () => {
  const page = await visit(await serve().link());
  await go(page, "#/sessions/hours/changes");
  const warnings = page.getByRole("group", { name: "Its warnings" });
  await warnings.getByText("both failed and passed").waitFor();
  await sees(page, "The files, the checks or the base have changed");
  await inspect(page, "change-outdated");

  const checked = await afterRun(() => act(page, "Run the checks"));
  assert.deepEqual([checked.change.checks, checked.turns], ["passed", 2]);
  const updated = await afterRun(() => act(page, "Update from main"));
  assert.notEqual(updated.change.base, checked.change.base);
  const resumed = await afterRun(() => act(page, "Resume").then(() => confirm(page, "Resume")));
  assert.deepEqual([resumed.mode, resumed.turns, resumed.change.warnings.length], ["task", 3, 1]);
  await press(page, "Dismiss the warning");
  await warnings.waitFor({ state: "detached" });

  await act(page, "Create pull request");
  const title = page.getByRole("dialog").getByLabel("Title");
  assert.equal(await title.inputValue(), "Show hours");
  await title.fill("My title");
  await inspect(page, "change-publish");
  await confirm(page, "Create pull request");
  await sees(page, "#1 My title");
});
