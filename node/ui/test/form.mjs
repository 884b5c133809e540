// The form shows the node's defaults, sends only what the person has entered, and names obstacles before anything starts.

import assert from "node:assert/strict";
import { cli, go, inspect, press, rewrite, scenario, sees, serve, unfold, visit } from "./browser.mjs";

const launches = [];
const isolation = (page) => page.getByLabel("Isolation");
const start = (page) => page.getByRole("button", { name: "Start", exact: true });

async function open(page) {
  await go(page, "#/new?project=web");
  await unfold(page);
  await page.getByLabel("Describe the task").fill("run: touch made ;; say: It is made.");
  await start(page).click({ trial: true });
}

/** Returns the request, which must be the only one since the last call. */
async function launch(page) {
  await press(page, "Start");
  await page.locator(".one-session").waitFor();
  assert.equal(launches.length, 1);
  return launches.pop();
}

/** Checks the isolation and the permissions that the node has given the task in view. */
async function storedAs(page, wanted) {
  const { spec } = await page.evaluate(async () => {
    const headers = { "Content-Type": "application/json", "Stratavore-Key": localStorage.getItem("stratavore.key") };
    const body = JSON.stringify({ session: location.hash.split("/")[2] });
    const response = await fetch("api/v1/rpc/GetSession", { method: "POST", headers, body });
    return (await response.json()).session;
  });
  assert.deepEqual([spec.isolation, spec.unattended], wanted);
}

async function defaults(page) {
  await open(page);
  await inspect(page, "form");
  assert.equal(await isolation(page).inputValue(), "SANDBOX");
  assert.deepEqual(Object.keys(await launch(page)).sort(), ["project", "prompt", "request_id"]);
  await storedAs(page, ["ISOLATION_SANDBOX", true]);
  await sees(page.getByRole("group", { name: "Its result" }), "succeeded");
}

async function lateAnswer(page) {
  await open(page);
  await isolation(page).selectOption("PROCESS");
  await start(page).click({ trial: true });
  let release;
  const released = new Promise((done) => (release = done));
  await page.route(/ResolveLaunch/, (route) => released.then(() => route.continue()));
  await isolation(page).selectOption("SANDBOX");
  await start(page).click({ force: true });
  release();
  assert.equal((await launch(page)).isolation, "ISOLATION_SANDBOX");
  await page.unrouteAll({ behavior: "ignoreErrors" });
}

async function changedOrNoAnswer(page) {
  await open(page);
  // No two answers are the same, so the one at the press is never the one that is shown.
  let answers = 0;
  await rewrite(page, "ResolveLaunch", ({ command }) => command.push(String(answers++)));
  await press(page, "Start");
  await sees(page, "The defaults have just changed");
  await page.route(/ResolveLaunch/, (route) => route.abort());
  await page.reload();
  await sees(page, "The cluster does not answer");
  await unfold(page);
  assert.equal(await isolation(page).inputValue(), "");
  assert.ok(await start(page).isDisabled());
  await page.unrouteAll({ behavior: "ignoreErrors" });
}

async function leastIsolation(page) {
  await isolation(page).selectOption("PROCESS");
  await cli("projects set web --isolation sandbox");
  await sees(page, "The project allows no less");
  await page.getByLabel("Do not ask for permissions").uncheck();
  const request = await launch(page);
  assert.deepEqual([request.isolation, request.unattended], ["ISOLATION_PROCESS", false]);
  await storedAs(page, ["ISOLATION_SANDBOX", false]);
}

async function missingProgram(page) {
  await open(page);
  await page.getByLabel(/^Agent/).selectOption("codex");
  await sees(page, "No host has Codex");
  await press(page, "Start");
  await sees(page, "Nothing was started");
  await page.getByLabel("Start anyway").check();
  assert.equal((await launch(page)).agent, "codex");
}

async function missingLogin(page) {
  await cli("secrets remove ANTHROPIC_API_KEY");
  await cli("secrets remove ANTHROPIC_API_KEY --project web");
  await open(page);
  await sees(page, "Claude Code has no login");
  await press(page, "Start");
  await sees(page, "Nothing was started");
  await inspect(page, "form-obstacle");
  await page.getByLabel("API key").fill("a-key-for-the-stub");
  await launch(page);
  assert.match(await cli("secrets list"), /ANTHROPIC_API_KEY/);
}

await scenario(async () => {
  const page = await visit(await serve().link());
  page.on("request", (request) => request.url().endsWith("StartTask") && launches.push(request.postDataJSON()));
  for (const step of [defaults, lateAnswer, changedOrNoAnswer, leastIsolation, missingProgram, missingLogin])
    await step(page);
});
