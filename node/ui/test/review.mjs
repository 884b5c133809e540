// The page alone takes a session from its first message through comments on lines to the corrected diff, and publishes it.
// The project `web` has a forge, and the file greet.py. A message, and so a comment, is the script that the model follows.

import assert from "node:assert/strict";
import {
  act,
  confirm,
  follow,
  inspect,
  MARKUP,
  press,
  scenario,
  sees,
  serve,
  showsLines,
  texts,
  unfold,
  until,
  visit,
} from "./browser.mjs";

const ADDED = ['    return "Helo, " + name', "Be kind.", "Be brief."];
const CORRECTED = ['    return "Hello, " + name', "Be kind.", "Be brief."];
const REMARK = `These two say the same. ${MARKUP}`;

const file = (page, name) => page.locator(".file", { has: page.getByRole("heading", { name }) });
const line = (page, name, number) =>
  file(page, name)
    .getByRole("button", { name: `Comment on line ${number}` })
    .last();

async function start(page) {
  await page.locator(".first-steps [aria-current]", { hasText: "Give it something to do" }).waitFor();
  await follow(page, "New task");
  await page
    .getByLabel("Describe the task")
    .fill(
      String.raw`run: sed -i 's/"Hi"/"Helo, " + name/' greet.py; printf 'Be kind.\nBe brief.\n' >notes.txt ;; say: It greets by name.`,
    );
  await unfold(page);
  await page.getByLabel("Runs as").selectOption("chat");
  await page.getByLabel("Command", { exact: true }).fill("claude --allowedTools=Bash");
  await press(page, "Start");
  // A chat opens on its conversation.
  await page.locator(".agent-said", { hasText: "It greets by name." }).waitFor();
  await follow(page, "Diff of turn 1");
  await showsLines(page, "added", ADDED);
  await page.locator(".added .hljs-keyword", { hasText: "return" }).waitFor();
  assert.equal((await texts(page, ".removed .changed")).join(""), "Hi");
}

async function comment(page) {
  await page.getByLabel("Changes of").selectOption("all");
  await line(page, "notes.txt", 1).focus();
  await page.keyboard.press("Enter");
  await page.keyboard.insertText(REMARK);
  await line(page, "notes.txt", 2).click({ modifiers: ["Shift"] });
  await sees(page, "Lines 1 to 2");
  await press(page, "Add to review");

  await press(page, "Side by side");
  assert.deepEqual(await texts(page, ".halves:has(.removed) code"), ['    return "Hi"', ADDED[0]]);
  await line(page, "greet.py", 2).click();
  const script = "run: sed -i s/Helo/Hello/ greet.py ;; say: The typo is gone.";
  await page.getByLabel("Your comment").fill(script);

  // Also the comment that is still being written outlives a reload.
  await page.reload();
  assert.equal(await file(page, "greet.py").getByLabel("Your comment").inputValue(), script);
  await file(page, "notes.txt").getByText(REMARK).waitFor();
  await inspect(page, "review");
  await file(page, "notes.txt").getByLabel("Viewed").check();
  await showsLines(page, "added", [ADDED[0]]);
}

async function send(page) {
  await page.getByRole("button", { name: /^Review/ }).click();
  await page.getByLabel("About the whole change").fill("Nearly there.");
  const error = { code: "RESOURCE_EXHAUSTED", message: "too many messages wait", next_step: "wait", reason: "" };
  await page.route("**/rpc/ContinueTask", (route) => route.fulfill({ status: 429, json: { error } }), { times: 1 });
  await press(page, "Send 2 comments");
  await sees(page, "Too many messages wait.");
  await inspect(page, "review-send");

  // The answer to the second try is lost, so the page repeats it.
  await page.route("**/rpc/ContinueTask", (route) => route.fetch().then(() => route.abort()), { times: 1 });
  await press(page, "Send 2 comments");
  await showsLines(page, "added", [CORRECTED[0]]);
  // The first try has arrived, so the agent can be done before the repeated one is answered.
  await until("the comments to be sent", async () => (await page.locator(".comment:not(.sent)").count()) === 0);

  await file(page, "greet.py").getByText("sent, outdated").waitFor();

  await follow(page, "Read the answer");
  await page.locator(".agent-said", { hasText: "The typo is gone." }).waitFor();
  const [, review, ...others] = await texts(page, ".person-said");
  assert.deepEqual(others, []);
  assert.match(
    review,
    /Nearly there\..*greet\.py, line 2:\+ {4}return "Helo, " \+ name.*notes\.txt, lines 1 to 2:\+Be kind\.\n\+Be brief\./s,
  );
  assert.ok(review.includes(REMARK));
}

async function fork(page) {
  const parent = page.url();
  await press(page, "Fork after turn 1");
  await page.getByLabel("First message").fill("run: echo Other. >notes.txt ;; say: Another way.");
  await confirm(page, "Fork");
  await page.locator(".agent-said", { hasText: "Another way." }).waitFor();
  assert.deepEqual(await texts(page, ".agent-said .markdown"), ["It greets by name.", "Another way."]);
  await follow(page, "Changes");
  await showsLines(page, "added", [ADDED[0], "Other."]);
  await page.goto(parent);
}

async function rewindAndPublish(page) {
  await page.locator(".agent-said", { hasText: "The typo is gone." }).waitFor();
  for (const [turn, lines] of [
    [1, ADDED],
    [2, CORRECTED],
  ]) {
    await follow(page, "Conversation");
    await press(page, `Rewind to the files after turn ${turn}`);
    await confirm(page, "Rewind");
    await sees(page, `as they were after turn ${turn}.`);
    await file(page, "notes.txt").getByLabel("Viewed").uncheck();
    await showsLines(page, "added", lines);
  }
  await act(page, "Create pull request");
  await confirm(page, "Create pull request");
  await page.locator(".pull").getByRole("link", { name: /^#1 / }).waitFor();
  await page.locator(".pull .badge", { hasText: "ready" }).waitFor();
}

async function taskWithChecks(page) {
  await follow(page, "All tasks");
  await follow(page, "New task");
  await page.getByLabel("Describe the task").fill("say: Nothing to do.");
  await unfold(page);
  await page.getByLabel("Isolation").selectOption("PROCESS");
  await page.getByRole("textbox", { name: "Checks" }).fill("test -e greet.py\ntest -e missing");
  assert.equal(await page.getByLabel("Runs as").inputValue(), "task");
  await press(page, "Start");
  await follow(page, "Changes");
  await until("the results of the checks", async () => (await texts(page, ".checks li")).length === 2);
  assert.match(String(await texts(page, ".checks li")), /^test -e greet\.pypassed,test -e missingexited with 1/);
}

await scenario(async () => {
  const page = await visit(await serve().link());
  for (const step of [start, comment, send, fork, rewindAndPublish, taskWithChecks]) await step(page);
});
