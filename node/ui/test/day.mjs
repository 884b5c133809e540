// A colleague's day with only a browser. Arguments: `laptop` or `phone`, a link that signs in, and the path of a picture.
// A message is the script that the model follows, and chaos/tests/programs/page/day.rs has its other answers.

import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import {
  act,
  confirm,
  follow,
  go,
  inspect,
  items,
  MARKUP,
  NARROW,
  press,
  scenario,
  sees,
  texts,
  until,
  visit,
  WIDE,
} from "./browser.mjs";

const [device, link, picture] = process.argv.slice(2);
const isPhone = device === "phone";
const SIZE = isPhone ? NARROW : WIDE;
const REQUEST = "Show our opening hours on the home page";
const WORD = `${device}scone`;
let id;

const session = async () => (await items(`sessions show ${id}`))[0];
const stage = (page, name) => page.locator(".titles .badge", { hasText: name }).waitFor();

async function look(page, name) {
  await inspect(page, `day-${device}-${name}`);
  await page.setViewportSize(SIZE);
}

/** Does something that starts a run, and waits until the page shows its end. */
async function afterRun(page, start, expected) {
  const { runner } = await session();
  await start();
  await until("the end of the run", async () => {
    const now = await session();
    return now.runner !== runner && now.closed && now.result;
  });
  await stage(page, expected);
}

async function start(page) {
  await follow(page, "New task");
  await page.getByLabel("Describe the task").fill(REQUEST);
  await page.locator("input[type=file]").setInputFiles(picture);
  await page.getByAltText("Image 1").waitFor();
  await page.locator("datalist option[value=release-1]").waitFor({ state: "attached" });
  await page.getByLabel("Branch").fill("release1");
  await sees(page, "The forge has no such branch.");
  await page.getByLabel("Model").fill("claude-sonnet-5");
  await page.getByLabel("Plan first").check();
  const button = await page.getByRole("button", { name: "Start", exact: true }).boundingBox();
  assert.ok(button.y + button.height < SIZE.height - 60, "Start needs scrolling");
  await look(page, "start");
  await page.getByText("More options").click();
  await page.getByLabel("Cost limit").fill("three");
  await press(page, "Start");
  await sees(page, "The cost limit is not a positive number.");
  await page.getByLabel("Cost limit").fill("$3,50");
  await press(page, "Start");

  await stage(page, "Needs you");
  await look(page, "no-branch");
  await act(page, "Edit and retry");
  assert.equal(await page.getByLabel("Describe the task").inputValue(), REQUEST);
  await page.getByAltText("Image 1").waitFor();
  await page.getByLabel("Branch").fill("main");
  await page.getByLabel("which this replaces").uncheck();
  const [launch] = await Promise.all([page.waitForRequest(/StartTask/), press(page, "Start")]);
  const { model, cost_limit, plan } = launch.postDataJSON();
  assert.deepEqual([model, cost_limit, plan], ["claude-sonnet-5", { micro_usd: 3_500_000 }, true]);
  await page.getByRole("heading", { name: REQUEST }).waitFor();
  id = page.url().split("/").at(-1);
}

async function plan(page) {
  await act(page, "Approve");
  await sees(page.getByRole("dialog"), "I will add the hours");
  await look(page, "plan");
  await page.getByLabel("Your correction").fill(`say: I will add the hours, and a picture of a ${WORD}.`);
  await afterRun(page, () => confirm(page, "Send correction"), "Needs you");
  await act(page, "Approve");
  await sees(page.getByRole("dialog"), WORD);
  await afterRun(page, () => confirm(page, "Approve"), "Needs you");

  await follow(page, "Conversation");
  await page.locator(".notice-said", { hasText: "I approve your last plan" }).waitFor();
  assert.deepEqual(await texts(page, ".person-said .author"), ["colleague", "colleague"]);
  assert.doesNotMatch(String(await texts(page, ".person-said")), /Stratavore|approve|wants a plan/);
  await look(page, "conversation");
}

async function review(page) {
  await follow(page, "Changes");
  await sees(page.getByRole("group", { name: "The change" }), "Do not merge it yet");
  await page.getByRole("group", { name: "Actions" }).getByRole("button", { name: "Fix" }).waitFor();
  assert.equal(await page.getByRole("log", { name: "Conversation" }).count(), isPhone ? 0 : 1);
  await until(
    "both logos",
    async () =>
      String(await page.locator(".image-diff img").evaluateAll((all) => all.map((image) => image.naturalWidth))) ===
      "40,80",
  );
  await look(page, "failed");
  await follow(page, "Show the tests");
  await page.locator("summary", { hasText: "test_hours" }).click();
  await sees(page, "'9 to 5' not found");
  await look(page, "test");

  await follow(page, "Changes");
  const file = page.locator(".file", { has: page.getByRole("heading", { name: "index.html" }) });
  await file.getByRole("button", { name: "Comment on line 2" }).last().click();
  await page.getByLabel("Your comment").fill(`We close at five. ${MARKUP}`);
  await press(page, "Add to review");
  await page.getByRole("button", { name: /^Review/ }).click();
  await afterRun(page, () => press(page, "Send 1 comment"), "Ready for review");
  await file.getByText("sent, outdated").waitFor();
  await page.getByRole("heading", { name: "Show the opening hours" }).waitFor();
  await look(page, "review");
}

async function preview(page) {
  const [tab] = await Promise.all([page.context().waitForEvent("page"), follow(page, "Open the preview")]);
  tab.removeAllListeners("console");
  await sees(tab, "Open from 9 to 5");
  await tab.close();
}

async function updateAndRetry(page) {
  const before = await session();
  await sees(page, "has new commits that this change was not checked with");
  await afterRun(page, () => act(page, "Update from main"), "Ready for review");
  assert.notEqual((await session()).change.base, before.change.base);
  await page.getByText("has new commits").waitFor({ state: "detached" });
  await act(page, "Retry with another model");
  await page.getByRole("dialog").getByLabel("Model").fill("claude-opus-5");
  await look(page, "retry");
  await afterRun(page, () => confirm(page, "Retry"), "Ready for review");

  const [download] = await Promise.all([page.waitForEvent("download"), act(page, "Download patch")]);
  assert.match(readFileSync(await download.path(), "utf8"), /GIT binary patch[^]*\+<p>Open from 9 to 5/);
}

async function publish(page) {
  await act(page, "Create pull request");
  const title = page.getByRole("dialog").getByLabel("Title");
  assert.equal(await title.inputValue(), "Show the opening hours");
  await title.fill(`Hours from a ${device} ${MARKUP}`);
  await page.keyboard.press("Escape");
  await act(page, "Create pull request");
  assert.match(await title.inputValue(), /^Hours from/);
  await look(page, "publish");
  await confirm(page, "Create pull request");
  await page.locator(".pull .badge", { hasText: "ready" }).waitFor();
  await stage(page, "In a pull request");
}

async function findAndArchive(page) {
  await go(page, "#/sessions");
  await sees(page, `Hours from a ${device}`);
  await look(page, "list");
  await page.getByLabel("Search tasks").fill(WORD);
  await until("one row", async () => (await page.locator(".row").count()) === 1);
  await look(page, "search");
  await page.keyboard.press("ArrowDown");
  await page.keyboard.press("Enter");
  await act(page, "Archive");
  await stage(page, "Archived");
  await act(page, "Unarchive");
  await stage(page, "In a pull request");
  await act(page, "Archive");
  await stage(page, "Archived");

  await go(page, "#/sessions?stage=needs_you");
  await page.locator(".row", { hasText: REQUEST }).click();
  await act(page, "Delete");
  await look(page, "delete");
  await confirm(page, "Delete");
  await page.getByRole("link", { name: /^\d archived/ }).waitFor();
  await until("both to be gone", async () => (await page.locator(".row", { hasText: /hours/i }).count()) === 0);
  await follow(page, /^\d archived/);
  await sees(page, `Hours from a ${device}`);
}

await scenario(async () => {
  const page = await visit(link, { viewport: SIZE, isMobile: isPhone, hasTouch: isPhone });
  for (const step of [start, plan, review, preview, updateAndRetry, publish, findAndArchive]) await step(page);
});
