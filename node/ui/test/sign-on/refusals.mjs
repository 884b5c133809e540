// Nothing but the provider's own answer to this browser's own attempt admits a person.

import assert from "node:assert/strict";
import { follow, inspect, items, MARKUP, scenario, sees } from "../browser.mjs";
import { isIn, nameOf, open, url } from "./cluster.mjs";
import { consent, enterAccount, newKey, provider } from "./provider.mjs";

const FORGERIES = [
  [{ claims: { nonce: "other" } }, /nonce/],
  [{ claims: { nonce: undefined } }, /nonce/],
  [{ claims: { aud: "other" } }, /audience/],
  [{ claims: { aud: ["farm", "other"] } }, /audience/],
  [{ claims: { aud: ["farm", "other"], azp: "other" } }, /audience/],
  [{ claims: { iss: "http://127.0.0.1:1" } }, /issuer/],
  [{ claims: { exp: 1 } }, /expired/i],
  [{ claims: { sub: "other" } }, /subject/],
  [{ key: newKey() }, /signature/i],
  [{ header: { alg: "none" }, key: null }, /signature/i],
];

async function staysOut(page, reason) {
  await sees(page, "You are not signed in");
  assert.match(await page.innerText("main"), reason);
  assert.equal(await nameOf({ page }), undefined);
}

async function attempt(subject, groups, place) {
  provider.accounts.set(subject, groups);
  const page = await open(place);
  await enterAccount(page, subject);
  await consent(page);
  return page;
}

/** Returns an unused answer of the provider, and the cookies with which the browser has lost its claim to it. */
async function answerWithoutCookie(page) {
  await page.goto(`${url}/sign-in`);
  const cookies = await page.context().cookies(url);
  await page.context().clearCookies({ name: /^stratavore/ });
  await consent(page);
  await staysOut(page, /not begun in this browser/);
  return { callback: new URL(page.url()), cookies };
}

async function statesAndCodes(page) {
  const first = await answerWithoutCookie(page);
  const second = await answerWithoutCookie(page);
  const come = async ({ callback, cookies }, changes = {}) => {
    await page.context().clearCookies({ name: /^stratavore/ });
    await page.context().addCookies(cookies);
    await page.goto(
      `${url}${callback.pathname}?${new URLSearchParams({ ...Object.fromEntries(callback.searchParams), ...changes })}`,
    );
  };
  for (const state of ["", "wrong", first.callback.searchParams.get("state")]) {
    await come(second, { state });
    await staysOut(page, /not begun in this browser/);
  }
  await come(second, { code: first.callback.searchParams.get("code") });
  await staysOut(page, /invalid_grant/);
  assert.equal((await items("users")).length, 1);
  await come(second);
  await isIn(page);
  await come(second);
  await staysOut(page, /invalid_grant/);
}

await scenario(async () => {
  const page = await attempt("lead|1", ["other", MARKUP]);
  await staysOut(page, /lead has no role .* other, <img/);
  await inspect(page, "sign-in-refused", { hasScript: false });
  provider.accounts.set("lead|1", ["admins"]);
  for (const [forge, reason] of FORGERIES) {
    provider.forge = forge;
    await follow(page, "Sign in again");
    await consent(page);
    await staysOut(page, reason);
  }
  provider.forge = undefined;
  await statesAndCodes(page);

  // Signing a token anew is not what has kept the others out.
  provider.forge = { claims: { aud: ["farm", "other"], azp: "farm" } };
  for (const place of [
    "//elsewhere.invalid/",
    "https://elsewhere.invalid/",
    "\\elsewhere.invalid",
    "x\r\nLocation: //elsewhere.invalid",
  ]) {
    await page.goto(`${url}/sign-in?${new URLSearchParams({ to: place, redirect_uri: "http://elsewhere.invalid/" })}`);
    await consent(page);
    await isIn(page);
    assert.ok(page.url().startsWith(`${url}/#/`), page.url());
  }
  assert.equal(await nameOf({ page }), "lead");

  // The same login and e-mail address, under another subject.
  const twin = await attempt("lead|2", ["team"], "#/settings");
  await sees(twin, "You are lead-2: viewer.");
});
