// A destination that a person allows, and that its host still refuses. Argument: a session that asks for sneaky.test:8080.

import assert from "node:assert/strict";
import { go, inspect, press, scenario, sees, serve, visit } from "./browser.mjs";

await scenario(async () => {
  const page = await visit(await serve().link());
  await page.locator(".question button[aria-disabled=false]", { hasText: "Always allow" }).click();
  await sees(page, "It is still blocked.");
  assert.doesNotMatch(await page.innerText(".question"), /Always allowed/);
  await inspect(page, "blocked-answer");
  await go(page, `#/sessions/${process.argv[2]}/details`);
  await sees(page, "sneaky.test:8080: Its address is private");
  await inspect(page, "blocked-task");
  await go(page, "#/projects/web");
  await page.getByLabel("Destination", { exact: true }).fill("127.0.0.1:8080");
  await press(page, "Allow");
  await sees(page, "means the sandbox itself");
});
