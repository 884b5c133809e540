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

async function forecast(page) {
  await task("limited", "run: true ;; run: sleep 600", "--max-cost 3");
  await go(page, "#/budgets");
  const budget = card(page, "Session limited");
  await until("a cost", async () => !/^\$0(\.0+)?$/.test(await budget.locator("strong").innerText()));
  assert.doesNotMatch(await budget.innerText(), /At this rate/);
}

await scenario(async () => {
  messages();
  const page = await visit(await serve().link());
  for (const step of [quota, cordonedFollowUp, paused, forecast]) await step(page);
});
