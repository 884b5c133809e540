// The session web-1 began with the uncommitted file .env, which its diff does not show.

import { act, follow, inspect, scenario, serve, visit } from "./browser.mjs";

await scenario(async () => {
  const page = await visit(await serve().link());
  await page.getByRole("link", { name: /web-1/ }).first().click();
  await follow(page, "Changes");
  await act(page, "Create pull request");
  await page.getByRole("dialog").getByText(".env", { exact: true }).waitFor();
  await inspect(page, "publish");
});
