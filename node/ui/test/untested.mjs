// The diff marks the changed lines that are not covered.
// Argument: the id of a task that has added the untested function `refund`.

import assert from "node:assert/strict";
import { go, inspect, scenario, sees, serve, texts, visit } from "./browser.mjs";

await scenario(async () => {
  const page = await visit(await serve().link());
  await go(page, `#/sessions/${process.argv[2]}/changes`);
  await sees(page, "2 of 4 changed lines are not covered");
  await page.getByRole("img", { name: "not covered" }).first().waitFor();
  assert.deepEqual(
    (await texts(page, ".untested code")).map((line) => line.trim()),
    ["share = amount / 0", "return share"],
  );
  await inspect(page, "untested");
});
