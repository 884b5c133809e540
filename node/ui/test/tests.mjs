// A failed test opens to its output, and both stay text.
// Argument: the id of a task with a regression and a known failure.

import { go, inspect, scenario, sees, serve, visit } from "./browser.mjs";

await scenario(async () => {
  const page = await visit(await serve().link());
  await go(page, `#/sessions/${process.argv[2]}/details`);
  await sees(page, "1 known failure");
  await page.locator("summary", { hasText: "<img src=x> [secret]" }).click();
  await sees(page, "<b>wrong</b> [secret]");
  await inspect(page, "tests");
});
