// An admin creates a project with its keys, withdraws an invitation, and opens the dialogs that other scenarios only confirm.

import assert from "node:assert/strict";
import {
  act,
  cli,
  confirm,
  follow,
  go,
  inspect,
  items,
  press,
  scenario,
  sees,
  serve,
  until,
  visit,
} from "./browser.mjs";
import { field, task } from "./operator.mjs";

async function project(page) {
  const stored = async () =>
    (await items("secrets")).filter(({ project }) => project === "shop").map(({ name }) => name);
  await go(page, "#/projects");
  await press(page, "New project");
  await field(page, "Git token").fill("made-up");
  await field(page, "Name of the project").fill("shop");
  await field(page, "Its repository").fill("http://127.0.0.1:1/team/shop.git");
  await inspect(page, "controls-new-project");
  await confirm(page, "Create");
  await press(page, "Connect its forge");
  assert.equal(await field(page, "Token").inputValue(), "made-up");
  await inspect(page, "controls-connect");
  await confirm(page, "Cancel");
  await follow(page, "Keys");
  await page.getByLabel("Key", { exact: true }).fill("made-up-too");
  await press(page, "Store key");
  await page.getByRole("cell", { name: "ANTHROPIC_API_KEY", exact: true }).waitFor();
  await press(page, "Set up a provider");
  await page.getByRole("combobox", { name: "API" }).selectOption("openai");
  await page.getByLabel("Server URL").fill("http://127.0.0.1:1/v1");
  await page.getByLabel("Skip the test request").check();
  await press(page, "Store provider");
  await page.getByRole("table", { name: "Its providers" }).waitFor();
  await inspect(page, "controls-keys");
  assert.deepEqual((await stored()).filter((name) => /KEY|TOKEN/.test(name)).sort(), [
    "ANTHROPIC_API_KEY",
    "GIT_TOKEN",
  ]);
  await press(page, "Remove ANTHROPIC_API_KEY");
  await confirm(page, "Remove");
  await until("the key to be gone", async () => !(await stored()).includes("ANTHROPIC_API_KEY"));
  await go(page, "#/settings");
  await sees(page, "Set by project shop");
}

async function invitation(page) {
  await go(page, "#/people");
  await press(page, "Invite");
  await field(page, "Name").fill("newcomer");
  await confirm(page, "Make the invitation");
  const command = await page.getByLabel("Their command").inputValue();
  assert.match(command, / --user newcomer$/);
  await confirm(page, "Close");
  const id = command.split(".")[4];
  await page.getByRole("table", { name: "Open invitations" }).waitFor();
  await inspect(page, "controls-invitations");
  await press(page, `Withdraw invitation ${id}`);
  await confirm(page, "Withdraw");
  await page.getByRole("table", { name: "Open invitations" }).waitFor({ state: "detached" });
  assert.equal((await items("token list")).find((token) => token.id === id).state, "revoked");
}

async function dialogs(page) {
  await task("done", "run: echo a >a");
  await cli("wait done");
  await cli("budget set --scope project:web daily 50 --usd");
  const inPage = (name) => () => page.getByRole("button", { name }).first().click();
  const inHeader = (name) => () => act(page, name);
  for (const [name, place, open] of [
    ["budget", "budgets", inPage(/^Change the daily/)],
    ["drain", "hosts", inPage("Drain host-0")],
    ["invite", "people", inPage("Invite")],
    ["roles", "people", inPage(/^Roles of/)],
    ["remove-project", "projects/web", inPage("Remove the project")],
    ["retry", "sessions/done", inHeader("Retry with another model")],
    ["delete", "sessions/done", inHeader("Delete")],
    ["fork", "sessions/done/conversation", inPage("Fork after turn 1")],
    ["rewind", "sessions/done/conversation", inPage("Rewind to the files after turn 1")],
    ["sign-out", "sessions", inPage("Sign out")],
  ]) {
    await go(page, `#/${place}`);
    await open();
    await inspect(page, `controls-${name}`);
    await confirm(page, "Cancel");
  }
}

await scenario(async () => {
  const page = await visit(await serve().link());
  for (const step of [project, invitation, dialogs]) await step(page);
});
