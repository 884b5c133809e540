// A setup that has failed is replaced by another. Argument: the address of a repository that does not exist.

import assert from "node:assert/strict";
import { cli, go, inspect, items, press, scenario, sees, serve, until, visit } from "./browser.mjs";

await scenario(async () => {
  await cli("new shop --repo", process.argv[2]);
  await cli("run --project shop --detach --name first", "say: Never.");
  await until(
    "both to fail",
    async () => (await items("sessions")).filter((it) => it.closed && it.result).length === 2,
  );
  const page = await visit(await serve().link());
  const failure = page.getByRole("link", { name: "shop-setup", exact: true });
  await failure.waitFor();
  assert.doesNotMatch(await page.innerText("main"), /stratavore [a-z]/);
  await page.getByRole("link", { name: "the git settings of shop" }).first().waitFor();
  await inspect(page, "setup-failed");
  await go(page, "#/projects/shop");
  await press(page, "Set up again");
  await sees(page, "Open shop-setup-2");
  await go(page, "#/inbox");
  await page.getByRole("link", { name: "first", exact: true }).waitFor();
  // The node also rebuilds all rows once a minute, which must not be what removes it.
  await failure.waitFor({ state: "detached", timeout: 5000 });
});
