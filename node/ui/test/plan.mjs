// A plan is asked for in the form, corrected in the inbox and approved in its session. The report then has a later reply.

import assert from "node:assert/strict";
import { act, confirm, go, inspect, items, press, scenario, sees, serve, until, visit } from "./browser.mjs";

await scenario(async () => {
  const page = await visit(await serve().link());
  const dialog = page.getByRole("dialog");
  const result = async () => (await items("sessions"))[0].result;
  await go(page, "#/new?project=web");
  await page.getByLabel("Describe the task").fill(`say: ${"One more step. ".repeat(200)}The last step.`);
  await page.getByLabel("Plan first").check();
  await press(page, "Start");
  await sees(page.getByRole("group", { name: "Its result" }), "plan waits for approval");

  await go(page, "#/inbox");
  await press(page.getByRole("region", { name: "Waiting for your reply" }), "Review plan");
  await sees(dialog, "The last step.");
  await inspect(page, "plan");
  await page.getByLabel("Your correction").fill("say: A shorter plan.");
  assert.ok(await dialog.getByRole("button", { name: "Approve" }).isDisabled());
  await confirm(page, "Send correction");
  await until("the new plan", async () => (await result())?.answer === "A shorter plan.");

  await go(page, "#/sessions/web-1/changes");
  await act(page, "Approve");
  await sees(dialog, "A shorter plan.");
  await confirm(page, "Approve");
  const report = page.locator("section", { has: page.getByRole("heading", { name: "The agent's report" }) });
  for (const text of ["It is made.", "After a failed check:", "I had forgotten a file."]) await sees(report, text);
  assert.equal((await result()).outcome, "succeeded");
});
