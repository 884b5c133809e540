// The page behind the link in a Slack message or an e-mail. Argument: the link of an open question.

import assert from "node:assert/strict";
import { inspect, items, newContext, press, scenario, sees } from "./browser.mjs";

await scenario(async () => {
  const link = process.argv[2];
  const page = await (await newContext()).newPage();
  const check = (name) => inspect(page, name, { hasScript: false });
  await page.goto(link);
  await sees(page, "the-end");
  await check("answer-question");
  assert.equal((await items("inbox"))[0].state, "open");

  await press(page, "allow");
  await sees(page, "Answered: allow");
  await check("answer-done");

  await page.goto(link);
  await sees(page, "No longer open");
  await check("answer-late");

  await page.goto(link.slice(0, -4));
  await sees(page, "This link is not valid");
  await check("answer-invalid");
});
