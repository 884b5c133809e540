// From a private repository to a merged stack, with the page alone.
// Arguments: the repository's URL, a token for it, and a directory in which a file asks chaos/tests/programs/page/team.rs to act on the forge.

import assert from "node:assert/strict";
import { existsSync, writeFileSync } from "node:fs";
import {
  act,
  cli,
  confirm,
  follow,
  go,
  inspect,
  items,
  NARROW,
  press,
  scenario,
  sees,
  serve,
  showsLines,
  texts,
  unfold,
  until,
  visit,
  WIDE,
} from "./browser.mjs";

const [url, token, signals] = process.argv.slice(2);
const FIRST = String.raw`run: printf 'one\ntwo\nthree\nfour\n' >list; echo kept >note ;; say: It is written.`;
const OTHER_DRAFT = "Half a thought";

const stage = (page, name) => page.locator(".titles .badge", { hasText: name }).waitFor();
const field = (page, label) => page.getByRole("dialog").getByLabel(new RegExp(`^${label}`));
const file = (page, name) => page.locator(".file", { has: page.getByRole("heading", { name }) });
const session = async (id) => (await items(`sessions show ${id}`))[0];
let first, second;

async function onForge(what) {
  writeFileSync(`${signals}/${what}`, "");
  await until(`${what} on the forge`, () => existsSync(`${signals}/${what}.done`));
}

async function start(page) {
  const [request] = await Promise.all([page.waitForRequest(/StartTask/), press(page, "Start")]);
  await page.waitForURL(/sessions\//);
  return { id: page.url().split("/").at(-1), request: request.postDataJSON() };
}

async function afterRun(id, begin) {
  const { runner } = await session(id);
  await begin();
  await until("the end of the run", async () => {
    const now = await session(id);
    return now.runner !== runner && now.closed && now.result;
  });
}

async function mistypeAndRetry(page) {
  await go(page, "#/new");
  await page.getByLabel("Describe the task").fill(FIRST);
  await page.getByLabel("Name of the project").fill("web");
  await page.getByLabel("Its repository or directory").fill(url.replace("/web", "/wbe"));
  await page.getByLabel("Model").fill("claude-sonnet-5");
  await unfold(page);
  await page.getByLabel("Cost limit").fill("1,000");
  await page.getByLabel("Time limit").fill("30");
  await page.getByRole("textbox", { name: "Checks" }).fill("test -e list");
  await press(page, "Start");
  await sees(page, "can be read in two ways");
  await page.getByLabel("Cost limit").fill("7.005");
  await page.reload();
  await sees(page, "More options · up to $7.005 · up to 30 min · checks");
  await page.getByLabel("Git token").fill(token);
  await inspect(page, "team-draft");
  assert.ok(!(await page.evaluate("JSON.stringify(localStorage)")).includes(token));
  const failed = await start(page);
  assert.deepEqual(
    [failed.request.model, failed.request.cost_limit, failed.request.max_runtime_ms],
    ["claude-sonnet-5", { micro_usd: 7_005_000 }, 1_800_000],
  );
  await stage(page, "Needs you");
  await sees(page, /up to \$7.0\d · up to 30 min/);
  assert.equal(await page.getByText("Set a key").count(), 0);
  await inspect(page, "team-wrong-url");
  await act(page, "Repository and git token");
  await field(page, "Repository").fill(url);
  await inspect(page, "team-edit-project");
  await confirm(page, "Save");
  await press(page, "Connect its forge");
  // That token was entered for another address.
  assert.equal(await field(page, "Token").inputValue(), "");
  await field(page, "Token").fill(token);
  await field(page, "Kind").selectOption("gitea");
  await confirm(page, "Connect");
  await sees(page, "It is connected to");
  await confirm(page, "Close");
  await cli("forge set web --poll 1s --ci-wait 1ms");
  await inspect(page, "team-project");

  await go(page, "#/new");
  await page.getByLabel("Describe the task").fill(OTHER_DRAFT);
  await go(page, `#/sessions/${failed.id}`);
  await act(page, "Edit and retry");
  await sees(page, "which this replaces");
  const again = await start(page);
  assert.deepEqual({ ...again.request, request_id: "" }, { ...failed.request, request_id: "", retry_of: failed.id });
  await until("the failure to be archived", async () =>
    /archived/.test(JSON.stringify((await session(failed.id)).status_reason ?? "")),
  );
  first = again.id;
  await stage(page, "Ready for review");
  await go(page, "#/new");
  assert.equal(await page.getByLabel("Describe the task").inputValue(), OTHER_DRAFT);
}

async function reviewOnce(page) {
  await go(page, `#/sessions/${first}/changes`);
  const remarks = [
    ["list", 2, String.raw`run: sed -i 's/two/2/; 1i zero' list ;; say: It is a digit.`],
    ["note", 1, "Is this needed?"],
  ];
  for (const [name, line, text] of remarks) {
    await file(page, name)
      .getByRole("button", { name: `Comment on line ${line}` })
      .last()
      .click();
    await page.getByLabel("Your comment").fill(text);
    await press(page, "Add to review");
  }
  await page.getByRole("button", { name: /^Review/ }).click();
  await afterRun(first, () => press(page, "Send 2 comments"));
  await afterRun(first, () => cli(`run --detach --continue ${first}`, "run: echo five >>list"));
  await onForge("commit");
  await go(page, "#/sessions");
  await sees(page, "behind main");
  await press(page, "Select");
  await page.getByLabel("All 1").check();
  await press(page, "Update 1");
  await afterRun(first, () => confirm(page, "Update"));
  await page.getByText("behind main").waitFor({ state: "detached" });

  await go(page, `#/sessions/${first}/changes`);
  await showsLines(page, "added", ["zero", "2", "five"]);
  assert.deepEqual(await texts(page, ".file h2 code"), ["list"]);
  const above = await file(page, "list")
    .locator(".comments")
    .evaluate((box) => box.previousElementSibling.textContent);
  assert.match(above, /2$/);
  await file(page, "list").getByText("sent, outdated").waitFor();
  await sees(page, "Your comments on files that have not changed since");
  await inspect(page, "team-since-review");
  const patch = await cli(`sessions diff ${first} --since-review`);
  assert.deepEqual(patch.match(/^[+-]\w+$/gm), ["+zero", "-two", "+2", "+five"]);
  await press(page, "Show all changes");
  await showsLines(page, "added", ["zero", "one", "2", "three", "four", "five", "kept"]);
  await file(page, "list").locator(".apart").getByText("sent, outdated").waitFor();
}

async function stack(page) {
  await act(page, "Create pull request");
  await confirm(page, "Create pull request");
  await page.locator(".pull .badge", { hasText: "ready" }).waitFor();
  await act(page, "Build on this");
  await page.getByLabel("Describe the task").fill("run: echo six >>list ;; say: One more.");
  await inspect(page, "team-build-on");
  second = (await start(page)).id;
  await go(page, "#/sessions?q=project:web");
  await page.locator(".row", { hasText: "on #1" }).getByText("#2 ready").waitFor();
  const order = await page.locator(".row").evaluateAll((all) => all.map(({ href }) => href.split("/").at(-1)));
  assert.deepEqual(order, [first, second]);
  await inspect(page, "team-stack");
  await page.locator(".row").first().click();
  await follow(page, "All tasks");
  assert.equal(await page.getByLabel("Search tasks").inputValue(), "project:web");
  await onForge("squash");
  await page.locator(".row", { hasText: "#2 merged" }).waitFor();
  assert.doesNotMatch(String(await texts(page, ".row")), /needs review|on #1/);
}

async function followUp(page) {
  await page.setViewportSize(NARROW);
  await go(page, `#/sessions/${second}/conversation`);
  await stage(page, "Done");
  assert.equal(await page.getByText("Create pull request").count(), 0);
  const pane = page.getByRole("log");
  const long = Array.from({ length: 40 }, (_, at) => `Remark ${at}.`).join("\n");
  await page.getByLabel("Message").fill(`run: sed -i s/six/6/ list ;; say: It is a digit too.\n\n${long}`);
  await afterRun(second, () => press(page, "Send"));
  await page.locator(".agent-said", { hasText: "a digit too" }).waitFor();
  await until("the end to be in sight", () =>
    pane.evaluate((it) => it.scrollHeight > it.clientHeight && it.scrollHeight - it.scrollTop - it.clientHeight < 40),
  );
  const { height } = await pane.boundingBox();
  console.log(`the conversation has ${height} of ${NARROW.height} px`);
  assert.ok(height > NARROW.height * 0.6);
  await inspect(page, "team-follow-up");
  await page.setViewportSize(WIDE);
  await follow(page, "Changes");
  await showsLines(page, "added", ["6"]);
  await showsLines(page, "removed", ["six"]);
}

await scenario(async () => {
  const page = await visit(await serve().link());
  for (const step of [mistypeAndRetry, reviewOnce, stack, followUp]) await step(page);
});
