// Every view, as a newcomer meets them, with the real Claude Code. Begins with an empty cluster and one host.
// Arguments: a repository on the host, and the context of a viewer.

import assert from "node:assert/strict";
import {
  act,
  cli,
  follow,
  go,
  inspect,
  items,
  MARKUP,
  newContext,
  press,
  scenario,
  sees,
  serve,
  shows,
  unfold,
  until,
  visit,
} from "./browser.mjs";

const [directory, viewer] = process.argv.slice(2);
const FILE = `${MARKUP} "ü".txt`;

const card = (page, text) => page.locator("article.question", { hasText: text });
const turnsEnd = (turns) =>
  until(`turn ${turns}`, async () =>
    (await items("sessions")).some((it) => it.checkpoint?.turn >= turns && it.state === "idle"),
  );

async function say(page, message) {
  await page.getByLabel("Message", { exact: true }).fill(message);
  await page.locator(".composer").getByRole("button").click();
}

async function start(page) {
  await sees(page, "No tasks yet");
  await inspect(page, "empty");
  await follow(page, "New task");
  await page.getByLabel(/^Agent/).selectOption("claude");
  await page
    .getByLabel("Describe the task")
    .fill(`run: echo '${MARKUP}' | tee '${FILE}' ;; say: The first file is there.`);
  await page.getByLabel("Name of the project").fill("not a name");
  await page.getByLabel("Its repository or directory").fill(directory);
  await unfold(page);
  await page.getByLabel("Runs as").selectOption("terminal");
  await page.getByLabel("Isolation").selectOption("PROCESS");
  await page.getByRole("textbox", { name: "Command" }).fill("claude --permission-mode manual");
  await press(page, "Start");
  await page.getByRole("alert").waitFor();
  await page.getByLabel("Name of the project").fill("web");
  await inspect(page, "start");
  await press(page, "Start");
  await page.locator(".titles", { hasText: "web-1" }).waitFor();
}

async function answer(page) {
  await card(page, MARKUP).waitFor();
  await shows(page, "Do you want to proceed?");
  await inspect(page, "terminal");
  await follow(page, "Tasks");
  await page.getByRole("heading", { name: "Needs you" }).waitFor();
  assert.match(await page.title(), /^\(1\) /);
  await follow(page, "Inbox");
  await card(page, MARKUP).waitFor();
  await inspect(page, "inbox");
  await press(page, "Allow");
  await sees(page, /^Allowed by .* on the page/);
  await turnsEnd(1);
}

async function read(page) {
  await follow(page, "web-1");
  await follow(page, "Conversation");
  await sees(page, "The first file is there.");
  const edit = { file_path: `${directory}/README`, old_string: "first", new_string: "second" };
  const read = JSON.stringify({ file_path: edit.file_path });
  await say(
    page,
    `tool: Read ${read} ;; tool: Edit ${JSON.stringify(edit)} ;; ask: Shall I go on? ;; say: Both are done.`,
  );
  await press(page, "Allow");
  await card(page, "Shall I go on?").getByRole("button", { name: "Yes" }).click();
  await page.locator(".agent-said", { hasText: "Both are done." }).waitFor();
  await turnsEnd(2);
  assert.equal(await page.locator(".person-said").count(), 2);
  // The numbers of the lines are only in the result of the call.
  await page.locator(".edit .added [data-number='1']").waitFor();
  assert.deepEqual(await page.locator(".edit > p, .edit .diff > div").allTextContents(), [
    "README+1 −1",
    "−first",
    "+second",
  ]);
  await inspect(page, "conversation");

  await follow(page, "Changes");
  const shown = (paths) =>
    until(
      `the files ${paths}`,
      async () => String(await page.locator(".file h2 code").allTextContents()) === String(paths),
    );
  await shown([FILE, "README"]);
  assert.deepEqual(await page.locator(".file .diff .added code").allTextContents(), [MARKUP, "second"]);
  assert.deepEqual(await page.locator(".file .diff .removed code").allTextContents(), ["first"]);
  await inspect(page, "changes");
  await page.getByLabel("Changes of").selectOption("2");
  await shown(["README"]);
  await page.getByLabel("Changes of").selectOption("1");
  await shown([FILE]);

  await follow(page, "Costs");
  await page.getByRole("table", { name: "Spending by model" }).getByText("claude").first().waitFor();
  await inspect(page, "costs");
  await follow(page, "Details");
  await sees(page, "runner.started");
  await inspect(page, "details");
}

async function stopAndResume(page) {
  await act(page, "Stop");
  await inspect(page, "stop");
  await page.getByRole("dialog").getByRole("button", { name: "Stop" }).click();
  await follow(page, "Conversation");
  await page.locator(".composer").getByPlaceholder("Write a message to resume it").waitFor();
  await page.locator(".titles").getByText("Ready for review").waitFor();
  await say(page, "say: Here again.");
  await page.locator(".agent-said", { hasText: "Here again." }).waitFor();
  assert.equal(await page.locator(".person-said").count(), 3);
}

async function farm(page) {
  await cli("budget set --scope project:web daily 2M");
  await cli("budget set monthly 200 --usd");
  await cli("launch web --detach --name needs-gpu --label gpu=yes -- sleep 600");
  await cli("launch web --detach --name broken -- sh -c", `exit 3 # ${MARKUP}`);
  await cli("launch web --detach --name watcher -- sleep 600");
  const keys = async (...keys) => {
    for (const key of keys) await page.keyboard.press(key);
  };
  await follow(page, "Tasks");
  await sees(page, "exited with code 3");
  await inspect(page, "sessions");
  await keys("/", ..."watch");
  await until("the filter", async () => (await page.locator(".row").count()) === 1);
  await keys("ArrowDown", "Enter");
  await page.getByRole("heading", { name: "watcher", exact: true }).waitFor();
  await keys("g", "h");
  await page.locator(".host").getByRole("link", { name: "watcher" }).waitFor();
  await inspect(page, "hosts");
  await keys("g", "q");
  await page.locator(".explanation").getByText("gpu").first().waitFor();
  await inspect(page, "queue");
  await keys("g", "b");
  await sees(page, "of 2M tokens");
  await page.locator(".chart canvas").waitFor();
  await inspect(page, "budgets");
  await keys("g", "o");
  await page.getByRole("heading", { name: "Outcomes", exact: true }).waitFor();
  await inspect(page, "outcomes");
  await keys("g", "c");
  await sees(page, "leader");
  await inspect(page, "cluster");
  await keys("g", "a");
  await page
    .getByRole("cell", { name: /answer/i })
    .first()
    .waitFor();
  await inspect(page, "audit");
  await keys("?");
  await sees(page, "Next and previous row");
  await inspect(page, "keys");
  await keys("Escape");
  await page.getByRole("dialog").waitFor({ state: "detached" });
}

async function others(spentLink) {
  const page = await visit(await serve(["--context", viewer]).link());
  await sees(page, "web-1");
  assert.doesNotMatch(await page.innerText("main"), /Here again|New task/);
  await follow(page, "web-1");
  await sees(page, "runner.started");
  assert.deepEqual(await page.locator(".tabs a").allTextContents(), ["Details"]);
  await go(page, "#/inbox");
  await sees(page, "The inbox is for developers");
  await press(page, "Sign out");
  await page.getByRole("dialog").getByRole("button", { name: "Sign out" }).click();
  await sees(page, "This browser is not signed in");

  const stranger = await (await newContext()).newPage();
  await stranger.goto(spentLink);
  await sees(stranger, "This browser is not signed in");
  await inspect(stranger, "signed-out");
}

await scenario(async () => {
  const link = await serve().link();
  const page = await visit(link);
  assert.doesNotMatch(page.url(), /login/);
  for (const step of [start, answer, read, stopAndResume, farm]) await step(page);
  await others(link);
});
