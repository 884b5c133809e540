// Prints figures for a list of 2,000 tasks as one line of JSON. No host fits them, so they stay queued.

import { cli, newContext, scenario, serve, sleep } from "./browser.mjs";

const TASKS = 2000;
const BATCH = 100;
const ui = serve();

const median = (values) => values.toSorted((a, b) => a - b)[values.length >> 1];

/** From the start of the navigation, with an empty cache, to the frame with the first row of the whole list. */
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
  await page.getByRole("button", { name: /^2,000 Queued/ }).waitFor();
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
  for (let at = 0; at < TASKS / BATCH; at++)
    await cli(
      `launch bench --detach --count ${BATCH} --label nowhere=yes --workspace scratch --task`,
      `Find out why the test of module ${at} is flaky, and fix it`,
      "--",
      "claude",
    );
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
