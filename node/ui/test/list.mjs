// Prints figures for the list of tasks as one line of JSON. Argument: how many tasks the cluster has.

import assert from "node:assert/strict";
import { newContext, scenario, serve, sleep, texts } from "./browser.mjs";

const tasks = Number(process.argv[2]);
const ui = serve();

const median = (values) => values.toSorted((a, b) => a - b)[values.length >> 1];

/** From the start of the navigation, with an empty cache, to the frame with the first row. */
async function open() {
  const page = await (await newContext()).newPage();
  await page.goto(await ui.link());
  await page.locator(".connection.good").waitFor();
  await page.addInitScript(() => {
    window.shown = new Promise((done) =>
      new MutationObserver(
        () => document.querySelector(".row") && requestAnimationFrame(() => done(performance.now())),
      ).observe(document, { childList: true, subtree: true }),
    );
  });
  await (await page.context().newCDPSession(page)).send("Network.clearBrowserCache");
  await page.evaluate(() => history.replaceState(null, "", "#/sessions"));
  await page.reload();
  const ms = await page.evaluate("shown");
  // A plus sign marks a count that still lacks the older finished tasks.
  await page.locator(".tile strong", { hasText: "+" }).waitFor({ state: "detached" });
  const counts = await texts(page, ".tile strong");
  assert.equal(
    counts.reduce((sum, text) => sum + Number(text.replace(",", "")), 0),
    tasks,
  );
  console.error("listed:", String(await texts(page, ".tile")));
  return { page, ms };
}

/** From each key's event to the end of the frame that shows its result. */
async function keystrokes(page) {
  await page.getByLabel("Search tasks").focus();
  await page.evaluate(() => {
    window.answers = [];
    addEventListener("keydown", ({ timeStamp }) =>
      requestAnimationFrame(() => setTimeout(() => answers.push(performance.now() - timeStamp))),
    );
  });
  const letters = [..."module 17 bench-17"];
  for (const key of [...letters, ...letters.map(() => "Backspace")]) {
    await page.keyboard.press(key);
    await sleep(150);
  }
  return page.evaluate("answers");
}

await scenario(async () => {
  const loads = [];
  let keys;
  while (loads.length < 5) {
    const { page, ms } = await open();
    loads.push(ms);
    keys ??= await keystrokes(page);
    await page.context().close();
  }
  console.log(JSON.stringify({ load: median(loads), key: median(keys), slowest_key: Math.max(...keys) }));
});
