// A project whose repository has a test, and no .stratavore.yaml, is set up from its page.

import assert from "node:assert/strict";
import { follow, go, inspect, press, scenario, sees, serve, visit } from "./browser.mjs";

await scenario(async () => {
  const page = await visit(await serve().link());
  await go(page, "#/projects/web");
  await sees(page, "Set up now");
  await inspect(page, "setup-none");
  await press(page, "Set up now");
  await page.getByRole("link", { name: /^Open / }).waitFor();
  await inspect(page, "setup-running");
  await sees(page, "to download or publish its file");
  await page.locator("summary", { hasText: ".stratavore.yaml" }).click();
  assert.match(await page.locator("details[open] pre").innerText(), /make test/);
  await inspect(page, "setup-stored");
  await follow(page, /^Open /);
  await page.getByRole("group", { name: "Actions" }).getByText("Create pull request").waitFor({ state: "attached" });
  await inspect(page, "setup-task");
});
