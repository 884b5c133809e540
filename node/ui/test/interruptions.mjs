// An admin interrupts an agent, drains and loses a host, and meets a provider's rate limit.
// Arguments: the agent of a host that may be frozen, as its name and pid.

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
import { card, field, task } from "./operator.mjs";

const [doomed, pid] = process.argv.slice(2);

async function interrupt(page) {
  await task("astray", "run: sleep 601");
  await go(page, "#/sessions/astray/conversation");
  await page.locator(".call", { hasText: "sleep 601" }).waitFor();
  await act(page, "Stop");
  await field(page, "What should it do instead").fill("say: Back on course.");
  await page.reload();
  await act(page, "Stop");
  await inspect(page, "operating-interrupt");
  await confirm(page, "Interrupt");
  await page.locator(".agent-said", { hasText: "Back on course." }).waitFor();
}

async function quotaAndHosts(page) {
  await go(page, "#/projects/web");
  await press(page, "Change the quotas of web");
  await field(page, "Runners").fill("7");
  await field(page, "Cores").fill("64");
  await confirm(page, "Save");
  await page.getByRole("table", { name: "Quotas" }).getByText("of 64").waitFor();
  assert.equal((await items("projects"))[0].max_runners, 7);

  const other = (await items("hosts")).find(({ name }) => name !== doomed).name;
  await go(page, "#/hosts");
  await press(page, `Cordon ${doomed}`);
  await card(page, doomed).getByText("cordoned").waitFor();
  await task("moved", "wait: 600");
  await card(page, other)
    .getByRole("link", { name: /^moved ?, (working|delayed)/ })
    .waitFor();
  await press(page, `Drain ${other}`);
  await confirm(page, "Drain");
  await sees(page, "so it waits for another host");
  await inspect(page, "operating-drain");
  await press(page, `Uncordon ${doomed}`);
  await cli("wait moved");
  assert.equal((await items("sessions show moved"))[0].host, doomed);

  await cli(`launch web --detach --name shell --workdir / --on-disconnect keep --host ${doomed} -- sleep 600`);
  await card(page, doomed)
    .getByRole("link", { name: /^shell ?, running/ })
    .waitFor();
  process.kill(Number(pid), "SIGSTOP");
  await go(page, "#/sessions/shell/details");
  await sees(page, "does not answer");
  await act(page, "Stop");
  await sees(page, "The stop is pending until");
  await confirm(page, "Stop");
  await sees(page, "The stop is pending, because");
  await go(page, "#/hosts");
  await press(page, `Declare dead ${doomed}`);
  await page.getByLabel("nothing runs there").check();
  await inspect(page, "operating-dead");
  await confirm(page, "Declare dead");
  await card(page, doomed).getByText("Nothing runs here.").waitFor();
  await press(page, `Uncordon ${other}`);
  await page.getByRole("button", { name: `Cordon ${other}`, exact: true }).waitFor();
}

/** It comes last, because the limit holds every task of the account. */
async function rateLimit(page) {
  await task("limited", "limit: 600 ;; say: Never.");
  await go(page, "#/sessions/limited");
  await sees(page, /model provider/);
  await inspect(page, "operating-rate-limit");
}

async function withdraw(page) {
  await follow(page, "Conversation");
  const long = `${"A long thought. ".repeat(400)}The end.`;
  await page.getByLabel("Message", { exact: true }).fill(long);
  await press(page, "Send");
  await press(page, "Withdraw");
  await until(
    "the whole text to be back",
    async () => (await page.getByLabel("Message", { exact: true }).inputValue()) === long,
  );
  await act(page, "Stop");
  await confirm(page, "Stop");
  await sees(page, "It was stopped on request.");
}

await scenario(async () => {
  const page = await visit(await serve().link());
  for (const step of [interrupt, quotaAndHosts, rateLimit, withdraw]) await step(page);
});
