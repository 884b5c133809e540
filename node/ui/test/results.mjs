// The page shows each task's result as the command line does, and a failed one can be accepted.
// Argument: the name of a failed task.

import assert from "node:assert/strict";
import { act, confirm, go, inspect, items, scenario, serve, visit } from "./browser.mjs";

await scenario(async () => {
  const page = await visit(await serve().link());
  const shown = page.getByRole("group", { name: "Its result" });
  const open = async (name) => {
    await go(page, `#/sessions/${name}/conversation`);
    await page.locator(".titles", { hasText: new RegExp(`${name}(?![\\w-])`) }).waitFor();
  };
  await page.locator(".entries").first().waitFor();
  await inspect(page, "results-inbox");
  await go(page, "#/sessions");
  await page.locator(".row").first().waitFor();
  await inspect(page, "results-list");
  for (const { name, result } of (await items("sessions")).filter(({ after }) => after.length === 0)) {
    await open(name);
    await shown.getByText(result.outcome.replace("_", " "), { exact: true }).waitFor();
    for (const text of [result.reason, ...result.remarks].filter(Boolean))
      await shown.getByText(text.replaceAll("`", "")).waitFor();
  }
  await open(process.argv[2]);
  await shown.waitFor();
  await inspect(page, "result");
  await act(page, "Accept");
  await page.getByLabel("Reason").fill("<b>good</b> enough");
  await inspect(page, "accept");
  await confirm(page, "Accept");
  await shown.getByText("<b>good</b> enough").waitFor();
  assert.equal((await items(`sessions show ${process.argv[2]}`))[0].result.outcome, "accepted");
});
