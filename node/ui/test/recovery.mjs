// A page that stays open through a fail-over, an outage and an upgrade, with thousands of runners and many tabs.
// Arguments: a shell's runner, and the processes of the nodes in the order in which `stratavore ui` tries them, the leader first.

import assert from "node:assert/strict";
import { cli, enter, go, press, scenario, sees, serve, shows, terminalText, until, visit } from "./browser.mjs";

const [runner, leader, , third] = process.argv.slice(2);
/** More than one answer of the overview holds. */
const MANY = 2500;

async function failOver(page) {
  await go(page, `#/sessions/${runner}/terminal`);
  await enter(page, "i=0; while [ ! -e enough ]; do echo line-$((i += 1)); sleep 0.2; done; echo en''ded");
  await shows(page, "line-3");
  process.kill(Number(leader), "SIGKILL");
  await cli("launch web --detach --name after -- touch enough");
  await shows(page, "ended");
  const numbers = [...(await terminalText(page)).matchAll(/^line-(\d+)$/gm)].map((match) => Number(match[1]));
  assert.deepEqual(
    numbers,
    numbers.map((_, at) => at + 1),
  );
  await enter(page, "echo $((6 * 7))-again");
  await shows(page, "42-again");
  await go(page, "#/sessions");
  await sees(page, "exited with code 0");
  await go(page, "#/cluster");
  await sees(page, "unreachable");
}

async function outageAndUpgrade(page) {
  await go(page, "#/sessions");
  await page.context().setOffline(true);
  await sees(page, /What you see is \d+ (s|min) old/);
  await cli("launch web --detach --name meanwhile -- sleep 600");
  await page.context().setOffline(false);
  await sees(page, "meanwhile");
  await page.locator(".banner").waitFor({ state: "detached" });

  await page.route(/rpc\//, async (route) => {
    const response = await route.fetch();
    await route.fulfill({ response, headers: { ...response.headers(), "stratavore-page": "another" } });
  });
  await sees(page, "another version of this page");
  await page.unrouteAll({ behavior: "ignoreErrors" });
}

async function lostScript(page) {
  await page.route(/index-.*\.js$/, (route) => route.abort());
  await page.reload();
  await sees(page, "has not arrived: reload it");
  await page.unrouteAll();
  await page.reload();
  await page.locator(".connection.good").waitFor();
  assert.equal(await page.getByText("has not arrived").count(), 0);
}

async function many(page) {
  await cli(`quotas set web max-runners ${2 * MANY}`);
  for (let launched = 0; launched < MANY; launched += 500)
    await cli("launch web --detach --count 500 --label nowhere=yes -- true");
  const counted = () => page.getByRole("button", { name: "2,500 Queued" }).click();
  await counted();
  await page.reload();
  await counted();
  await go(page, "#/sessions?stage=queued");
  await page.locator(".list").evaluate((list) => list.scrollTo(0, list.scrollHeight));
  await page.locator(`li[aria-posinset="${MANY + 1}"]`).waitFor();
  assert.ok((await page.locator(".row").count()) < 50);
  await page.getByLabel("Search tasks").fill("web-2345");
  await until("one row", async () => (await page.locator(".row").count()) === 1);
}

/** With a waiting request in each, the seventh tab would find no connection. */
async function tabs(page) {
  const context = page.context();
  await go(page, "#/cluster");
  const all = [page];
  while (all.length < 7) {
    const tab = await context.newPage();
    await tab.goto(page.url());
    await tab.locator(".connection.good").waitFor();
    all.push(tab);
  }
  await until("three tabs to wait", async () => (await page.evaluate("navigator.locks.query()")).held.length === 3);
  await cli("launch web --detach --name one-more --label nowhere=yes -- true");
  for (const tab of all) {
    await go(tab, "#/sessions?q=one-more");
    await tab.locator(".row").waitFor();
  }
  for (const tab of all.slice(1)) await tab.close();
  await press(page, "Dark colours");
  await page.reload();
  await page.locator("html[data-theme=dark]").waitFor();
}

async function noQuorum(page) {
  process.kill(Number(third), "SIGKILL");
  await sees(page, "No leader");
  await sees(page, /What you see is \d+ (s|min) old/);
}

await scenario(async () => {
  const page = await visit(await serve().link());
  for (const step of [failOver, outageAndUpgrade, lostScript, many, tabs, noQuorum]) await step(page);
});
