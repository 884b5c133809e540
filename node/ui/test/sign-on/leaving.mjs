// People sign in through `oidc-provider` while the leader dies, keys rotate and the provider fails. Then one of them leaves.

import assert from "node:assert/strict";
import { cli, confirm, follow, inspect, press, run, scenario, sees, serve, until, visit } from "../browser.mjs";
import {
  beginLogin,
  confirmLogin,
  exitCodeAs,
  isConfirmedAgain,
  isIn,
  isSuspended,
  killLeader,
  nameOf,
  open,
  userNamed,
} from "./cluster.mjs";
import { consent, enterAccount, provider, rotateKey } from "./provider.mjs";

async function signIn(name, meanwhile) {
  provider.accounts.set(name, ["admins"]);
  const page = await open();
  await enterAccount(page, name);
  meanwhile?.();
  await consent(page);
  await isIn(page);
  await confirmLogin(page, await beginLogin(page, name));
  const made = await run("token create --role api --as viewer -o json".split(" "), ["--context", name]);
  const { token } = JSON.parse(made.stdout).items[0];
  const doors = async () =>
    String([Boolean(await nameOf({ page })), await exitCodeAs(name), Boolean(await nameOf({ token }))]);
  return { page, doors };
}

const OPEN = "true,0,true";
const SHUT = "false,4,false";

async function outage(stayer) {
  provider.isDown = true;
  await until("an alarm", async () =>
    (await run(["status", "-o", "json"]).catch((failed) => failed)).stdout.includes("stayer cannot be confirmed"),
  );
  assert.equal(await stayer.doors(), OPEN);
  await sees(await open(), "The provider does not answer");
  await isSuspended("stayer", /not confirmed for too long/);
  assert.equal(await stayer.doors(), SHUT);
  const admin = await visit(await serve().link());
  await follow(admin, "People");
  await sees(admin, "Not confirmed for too long");
  provider.isDown = false;
  await until("access to return", async () => (await stayer.doors()) === OPEN);
}

await scenario(async () => {
  const leaver = await signIn("leaver", killLeader);
  rotateKey();
  const stayer = await signIn("stayer");
  await isConfirmedAgain("leaver");
  assert.equal(await leaver.doors(), OPEN);

  const unwanted = await beginLogin(stayer.page, "unwanted");
  await inspect(stayer.page, "login-confirm");
  await press(stayer.page, "Refuse");
  assert.equal(await unwanted.exitCode, 4);
  assert.doesNotMatch(await cli("cluster export"), /refresh_token|"secret_token":\s*\[/);

  provider.accounts.delete("leaver");
  await sees(leaver.page, "This browser is not signed in");
  await inspect(leaver.page, "sign-in");
  assert.deepEqual([await leaver.doors(), await stayer.doors()], [SHUT, OPEN]);
  await follow(stayer.page, "People");
  await sees(stayer.page, "The provider has refused");
  await inspect(stayer.page, "people");

  await outage(stayer);
  assert.equal(await leaver.doors(), SHUT);

  provider.accounts.set("stayer", ["team"]);
  await until("the new role", async () => (await userNamed("stayer")).roles.global === "viewer");
  assert.equal(await stayer.doors(), "true,0,false");
  await stayer.page.reload();
  await follow(stayer.page, "Settings");
  await stayer.page.getByRole("button", { name: "Remove Command line" }).click();
  await confirm(stayer.page, "Remove");
  await until("the command line to be refused", async () => (await exitCodeAs("stayer")) === 4);

  // Signing out does not lead straight back in.
  await press(stayer.page, "Sign out");
  await confirm(stayer.page, "Sign out");
  await sees(stayer.page, "Sign in with 127.0.0.1");
});
