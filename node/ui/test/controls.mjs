// Where the node's advice names a command that the page has a control for, the page leads to that control.

import assert from "node:assert/strict";
import { piecesOf } from "../src/text/commands.ts";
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
import { card, field, task } from "./operator.mjs";

const MESSAGES = [
  [
    "raise it with `stratavore quotas set web max-runners N`",
    "raise it with [“Quotas” on the Budgets page](#/budgets)",
  ],
  ["run `stratavore hosts uncordon a-1`", "use [“Uncordon” on the host a-1](#/hosts?q=a-1)"],
  ["`stratavore logs fix` says why", "[the Terminal tab](#/sessions/fix/terminal) says why"],
  ["`stratavore run --continue fix ANSWER` goes on", "[the page of fix](#/sessions/fix) goes on"],
  ["`stratavore init` tries again", "[“Setup” on the project's page](#/projects/web) tries again"],
  ["no forge; next: stratavore forge connect shop.", "no forge; next: [the page of project shop](#/projects/shop)."],
  ["run `stratavore secrets set OPENAI_API_KEY`", "use [“Keys” in Settings](#/settings)"],
  ["with `stratavore secrets set GIT_TOKEN --project shop`", "with [the git settings of shop](#/projects/shop?edit=1)"],
  ["stratavore secrets set A_KEY --project web", "[“Keys” in project web](#/projects/web/keys)"],
  // The page cannot do these.
  ["run `stratavore secrets set GIT_TOKEN`"],
  ["run `stratavore secrets set GIT_TOKEN --project PROJECT`"],
  ["run `stratavore init` on the target branch"],
  ["run `stratavore init --repair`"],
  ["`stratavore hosts add MACHINE` adds one, and `stratavore doctor` says why"],
  ["`stratavore logs ../?x` and `hosts` and stratavore inbox"],
];

function messages() {
  const written = ({ text, isCode, href }) => (href ? `[${text}](${href})` : isCode ? `\`${text}\`` : text);
  for (const [message, shown = message] of MESSAGES)
    assert.equal(piecesOf(message, "web").map(written).join(""), shown);
}

const namesNoCommand = async (page) => assert.doesNotMatch(await page.innerText("main"), /stratavore [a-z]/);

async function quota(page) {
  await cli("quotas set web max-runners 1");
  await cli("launch web --detach --name shell --workdir / -- sleep 600");
  await task("second", "run: echo a >a ;; say: It has begun.");
  await go(page, "#/sessions");
  await sees(page, "1 of 1 runners");
  await namesNoCommand(page);
  await go(page, "#/sessions/second/conversation");
  await sees(page, "It waits to start");
  await inspect(page, "controls-quota");
  await namesNoCommand(page);
  await follow(page, "“Quotas” on the Budgets page");
  await press(page, "Change the quotas of web");
  await field(page, "Runners").fill("5");
  await inspect(page, "controls-quota-dialog");
  await confirm(page, "Save");
  await cli("wait second");
}

async function cordonedFollowUp(page) {
  await cli("hosts cordon host-0");
  await go(page, "#/sessions/second/conversation");
  await page.getByLabel("Message", { exact: true }).fill("say: It goes on.");
  await press(page, "Send");
  await sees(page, "It waits for a host");
  await inspect(page, "controls-follow-up");
  await follow(page, "the Details tab");
  await follow(page, "“Uncordon” on the host host-0");
  await press(page, "Uncordon host-0");
  await cli("wait second");
}

async function paused(page) {
  await task("idler", "run: sleep 600");
  await until("idler to work", async () => (await items("sessions show idler"))[0].state === "working");
  for (const name of ["shell", "idler"]) {
    await cli(`pause ${name}`);
    await go(page, `#/sessions/${name}/details`);
    await page.locator(".note", { hasText: "It is paused." }).waitFor();
    await act(page, "Unpause");
    await until(`${name} to run`, async () =>
      (await items("runners")).some((runner) => runner.name === name && runner.state === "running"),
    );
  }
}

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

async function forecast(page) {
  await task("limited", "run: true ;; run: sleep 600", "--max-cost 3");
  await go(page, "#/budgets");
  const budget = card(page, "Session limited");
  await until("a cost", async () => !/^\$0(\.0+)?$/.test(await budget.locator("strong").innerText()));
  assert.doesNotMatch(await budget.innerText(), /At this rate/);
}

/** The dialogs that other scenarios only confirm. */
async function dialogs(page) {
  await cli("budget set --scope project:web daily 50 --usd");
  const inPage = (name) => () => page.getByRole("button", { name }).first().click();
  const inHeader = (name) => () => act(page, name);
  for (const [name, place, open] of [
    ["budget", "budgets", inPage(/^Change the daily/)],
    ["drain", "hosts", inPage("Drain host-0")],
    ["invite", "people", inPage("Invite")],
    ["roles", "people", inPage(/^Roles of/)],
    ["remove-project", "projects/web", inPage("Remove the project")],
    ["retry", "sessions/second", inHeader("Retry with another model")],
    ["delete", "sessions/second", inHeader("Delete")],
    ["fork", "sessions/second/conversation", inPage("Fork after turn 1")],
    ["rewind", "sessions/second/conversation", inPage("Rewind to the files after turn 1")],
    ["sign-out", "sessions", inPage("Sign out")],
  ]) {
    await go(page, `#/${place}`);
    await open();
    await inspect(page, `controls-${name}`);
    await confirm(page, "Cancel");
  }
}

await scenario(async () => {
  messages();
  const page = await visit(await serve().link());
  for (const step of [quota, cordonedFollowUp, paused, forecast, project, invitation, dialogs]) await step(page);
});
