// Two sessions that overlap, and a pull whose texts and addresses are hostile.

import assert from "node:assert/strict";
import { follow, go, inspect, MARKUP, newContext, scenario, sees, serve } from "./browser.mjs";

const pull = {
  state: "stuck",
  detail: `CI has failed three times: ${MARKUP}`,
  issue: 7,
  issue_url: "javascript:alert(1)",
  number: 12,
  url: "https://forge.invalid/team/web/pulls/12",
  ci: "failed",
  review: "changes_requested",
};

await scenario(async () => {
  const page = await (await newContext()).newPage();
  // No honest forge sends this, so it is added to the node's answers.
  await page.addInitScript((pull) => {
    const { fetch } = window;
    window.fetch = async (url, options) => {
      const answer = await fetch(url, options);
      if (!answer.ok || !String(url).includes("GetOverview")) return answer;
      const body = await answer.json();
      for (const row of body.rows) if (row.name === "web-1") Object.assign(row, { pull, checks: "passed" });
      return Response.json(body, { headers: answer.headers });
    };
  }, pull);
  await page.goto(await serve().link());
  await page.locator(".connection.good").waitFor();
  await go(page, "#/sessions?q=overlaps");
  await sees(page, "#12 stuck");
  await inspect(page, "work-list");

  await go(page, "#/sessions/web-1/details");
  await sees(page, "Conflicts with web-2 in README");
  const links = await page.locator(".outcome .marks a").evaluateAll((all) => all.map((link) => link.href));
  assert.deepEqual(links, [pull.url]);
  await inspect(page, "work");
  await follow(page, "web-2");
  await sees(page, "Conflicts with web-1 in README");
});
