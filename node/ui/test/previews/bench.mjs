// Loads each URL in turn with an empty cache, and prints the median milliseconds until its modules have run.

import { newContext, scenario } from "../browser.mjs";

const [rounds, ...urls] = process.argv.slice(2);

async function load(page, url) {
  const devtools = await page.context().newCDPSession(page);
  await page.goto("about:blank");
  await devtools.send("Network.clearBrowserCache");
  await page.goto(url);
  return await (await page.waitForFunction("window.loadedAt")).jsonValue();
}

await scenario(async () => {
  const sides = [];
  for (const url of urls) {
    // The first load signs in, and fills Vite's cache.
    const page = await (await newContext()).newPage();
    await load(page, url);
    sides.push({ page, url: page.url(), times: [] });
  }
  for (let round = 0; round < Number(rounds); round++) {
    for (const { page, url, times } of sides) times.push(await load(page, url));
  }
  console.log(JSON.stringify(sides.map(({ times }) => times.sort((a, b) => a - b)[times.length >> 1])));
});
