// People who have signed in through the provider act on the farm, as far as their groups allow.

import assert from "node:assert/strict";
import { confirm, go, inspect, items, press, scenario, sees, start, texts } from "../browser.mjs";
import { facts, isIn, open } from "./cluster.mjs";
import { consent, enterAccount, provider } from "./provider.mjs";

const field = (page, label) => page.getByRole("dialog").getByLabel(new RegExp(`^${label}`));

async function signIn(name, groups) {
  provider.accounts.set(name, groups);
  const page = await open();
  await enterAccount(page, name);
  await consent(page);
  await isIn(page);
  return page;
}

/** Calls the API as the page does, whatever the page offers. Returns the error's message, if there is one. */
const refusalOf = (page, method, request) =>
  page.evaluate(
    async ([method, body]) => {
      const headers = { "Content-Type": "application/json", "Stratavore-Key": localStorage.getItem("stratavore.key") };
      return (await (await fetch(`api/v1/rpc/${method}`, { method: "POST", headers, body })).json()).error?.message;
    },
    [method, JSON.stringify(request)],
  );

async function runFarm(page) {
  await go(page, "#/budgets");
  await press(page, "Set a budget");
  await field(page, "Amount").fill("40");
  await confirm(page, "Set");
  await sees(page, "of $40.00");
  const [{ name }] = await items("hosts");
  await go(page, "#/hosts");
  await press(page, `Drain ${name}`);
  await confirm(page, "Drain");
  await sees(page, "drained");
  await press(page, `Uncordon ${name}`);
  await page.getByRole("button", { name: `Cordon ${name}`, exact: true }).waitFor();
  await go(page, "#/audit");
  await page.getByRole("row").filter({ hasText: "drain_host" }).filter({ hasText: "chief" }).waitFor();
}

async function invite(page) {
  // The page is told that the sign-in is old. The way to the provider and back is real.
  await go(page, "#/people");
  await page.route("**/api/v1/whoami", async (route) =>
    route.fulfill({ json: { ...(await (await route.fetch()).json()), recent_until_unix_ms: 1 } }),
  );
  await page.reload();
  await press(page, "Invite");
  await inspect(page, "sign-on-invite-old");
  await page.unrouteAll({ behavior: "ignoreErrors" });
  await page.getByRole("link", { name: "Sign in again" }).click();
  await consent(page);
  await press(page, "Invite");
  await field(page, "Role").selectOption("viewer");
  await inspect(page, "sign-on-invite");
  await confirm(page, "Make the invitation");
  const command = await page.getByLabel("Their command").inputValue();
  const [, token, servers] = /^echo '(.+)' \| stratavore login --server (\S+)/.exec(command);
  await confirm(page, "Close");
  const words = ["login", "--server", servers, "--token-file", "-", "--user", "newcomer", "--config", facts.login];
  const login = start(words, token);
  assert.equal(await login.exitCode, 0, login.said());
  await page.getByRole("row").filter({ hasText: "newcomer" }).filter({ hasText: "viewer" }).waitFor();
  for (const role of ["ROLE_HOST", "ROLE_NODE"])
    assert.match(await refusalOf(page, "CreateToken", { role }), /a device cannot create tokens/);
}

async function manage(admin) {
  const page = await signIn("member", ["team"]);
  for (const [place, shown] of [
    ["hosts", "Nothing runs here"],
    ["budgets", "of $40.00"],
    ["projects/web", "Quotas"],
  ]) {
    await go(page, `#/${place}`);
    await sees(page, shown);
    assert.doesNotMatch(String(await texts(page, "main button")), /Change|Remove|ordon|Drain|Set a|Edit/, place);
  }
  assert.match(await refusalOf(page, "CreateToken", { role: "ROLE_USER" }), /admin/);

  await press(admin, "Roles of member");
  await field(admin, "Role").selectOption("operator");
  await confirm(admin, "Save");
  await sees(admin, "Their groups give: viewer");
  await inspect(admin, "sign-on-people");
  await go(page, "#/hosts");
  await page.reload();
  await page.getByRole("button", { name: /^Cordon/ }).click();
  await sees(page, "cordoned");

  await press(admin, "Remove member");
  await inspect(admin, "sign-on-remove");
  await confirm(admin, "Remove");
  await sees(page, "This browser is not signed in");
}

await scenario(async () => {
  const page = await signIn("chief", ["admins"]);
  for (const step of [runFarm, invite, manage]) await step(page);
});
