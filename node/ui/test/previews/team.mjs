// A reviewer opens the previews of the sessions `vite` and `django` through nginx, and then their host dies.

import assert from "node:assert/strict";
import { cli, follow, go, inspect, items, newContext, scenario, sleep, until, visit } from "../browser.mjs";
import { logIn, originOf, useDjango, useVite } from "./applications.mjs";

const [reviewerLogin, viewerLogin, hostPid] = process.argv.slice(2);
const TLS = { ignoreHTTPSErrors: true };
const linkOf = async (name) => (await items(`sessions show ${name}`))[0].preview.url;
const seenByDjango = (page) => page.evaluate(async () => (await fetch("/unprotected")).json());

/** Refused requests are expected in these tabs, so their console does not count. */
async function open(context, url) {
  const page = await context.newPage();
  page.removeAllListeners("console");
  await page.goto(url, { waitUntil: "commit" });
  return page;
}

async function click(ui, name) {
  const [page] = await Promise.all([ui.context().waitForEvent("page"), follow(ui, name)]);
  page.removeAllListeners("console");
  return page;
}

async function keepsOut(outsiders, url) {
  for (const [context, refusal] of outsiders) {
    const page = await open(context, url);
    await page.getByText(refusal).first().waitFor();
    assert.notEqual(await page.title(), "Shop");
    await page.close();
  }
}

async function hidesCredentials(ui, django) {
  const { headers } = await seenByDjango(django);
  const names = (cookies) =>
    cookies
      .split("; ")
      .map((cookie) => cookie.split("=")[0])
      .sort();
  assert.deepEqual(names(headers.Cookie), ["csrftoken", "sessionid"]);
  assert.deepEqual(names(await django.evaluate("document.cookie")), ["csrftoken"]);
  const ours = (await ui.context().cookies()).filter(({ name }) => /stratavore/i.test(name));
  assert.ok(ours.length >= 2);
  for (const { name, value } of ours) assert.ok(!JSON.stringify(headers).includes(value), name);
}

async function confinesScripts(ui, vite, base, django) {
  const page = await open(ui.context(), `${originOf(vite)}/rules.html`);
  await page.waitForFunction("window.attempts");
  const attempt = (name, target) => page.evaluate(([name, target]) => attempts[name](target), [name, target]);
  // The first three show that an attempt can succeed.
  assert.match(await attempt("read", "/main.js"), /New shop/);
  assert.equal(await attempt("script", "/empty.js"), "loaded");
  assert.equal(await attempt("socket", originOf(vite)), "open");
  for (const [name, target] of [
    ["read", `${originOf(ui)}/api/v1/sessions`],
    ["read", `${originOf(base)}/main.js`],
    ["read", `${originOf(django)}/unprotected?origin=${originOf(vite)}`],
    ["script", `${originOf(base)}/empty.js`],
    ["socket", originOf(base)],
  ]) {
    assert.equal(await attempt(name, target), "refused", `${name} ${target}`);
  }

  const { posts } = await seenByDjango(django);
  await attempt("post", `${originOf(django)}/unprotected`);
  assert.equal((await seenByDjango(django)).posts, posts, "a foreign Origin has reached the application");
  // The Rust test finds this request's status in nginx's log.
  await attempt("post", `${originOf(ui)}/api/v1/rpc/GetPrices`);

  for (const domain of ["farm.test", "test"]) {
    await attempt("cookie", domain);
    await django.evaluate(async (domain) => void (await fetch(`/cookie?domain=${domain}`)), domain);
  }
  assert.ok((await ui.context().cookies(originOf(ui))).every(({ name }) => name !== "planted"));
  await page.close();
}

async function outlivesItsHost(django) {
  await cli("hosts uncordon host-1");
  process.kill(Number(hostPid), "SIGKILL");
  // The login was in the lost database.
  await until("a reload to show the application", async () => {
    await sleep(3000);
    if (django.url().includes("/accounts/login/")) return true;
    await django.reload().catch(() => "The progress page has reloaded itself.");
  });
  await logIn(django);
}

await scenario(async () => {
  const outsiders = [
    [await newContext(TLS), "On a computer, run"],
    [(await visit(viewerLogin, TLS)).context(), /developer/],
  ];
  await keepsOut(outsiders, await linkOf("vite"));
  assert.deepEqual(await items("runners"), [], "an outsider has started a preview");

  // The content security policy would stop the attempts of scripts before the node could.
  const ui = await visit(reviewerLogin, { ...TLS, bypassCSP: true });
  await go(ui, "#/sessions/vite/changes");
  const vite = await click(ui, "Open the preview");
  await useVite(vite, "New shop");
  const base = await click(ui, "before the change");
  await useVite(base, "Old shop");
  await ui.bringToFront();
  await inspect(ui, "preview-links");
  await keepsOut(outsiders, vite.url());

  const django = await open(ui.context(), await linkOf("django"));
  await django.locator("[data-preview=starting]").waitFor();
  await useDjango(django);
  assert.equal(new Set([ui, vite, base, django].map(originOf)).size, 4);
  await hidesCredentials(ui, django);
  await confinesScripts(ui, vite, base, django);

  await Promise.all([vite.close(), base.close()]);
  await outlivesItsHost(django);
  await useVite(await open(ui.context(), await linkOf("vite")), "New shop");
});
