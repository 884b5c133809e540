// What the scenarios share: the cluster's command line, `stratavore ui`, and Chromium.
//
// STRATAVORE_PAGE_CLI       the command line with its context, as a JSON array; chaos/src/page.rs sets it
// STRATAVORE_PAGE_PICTURES  a directory for pictures of every view, narrow and dark, and wide and light
// STRATAVORE_PAGE_FILES     a directory whose page is served in place of the node's
// STRATAVORE_PAGE_PATIENCE  how many milliseconds a step may take

import assert from "node:assert/strict";
import { execFile, execFileSync, spawn } from "node:child_process";
import { mkdirSync } from "node:fs";
import { createInterface } from "node:readline";
import { promisify } from "node:util";
import axe from "axe-core";
import { chromium } from "playwright-core";

export const PATIENCE = Number(process.env.STRATAVORE_PAGE_PATIENCE ?? 180_000);
export const WIDE = { width: 1280, height: 800 };
export const NARROW = { width: 390, height: 780 };
/** If it is ever taken for markup, the page gets an element that `inspect` looks for. */
export const MARKUP = "<img src=x id=injected onerror=alert(1)>";

const [program, ...admin] = JSON.parse(process.env.STRATAVORE_PAGE_CLI);
const { STRATAVORE_PAGE_PICTURES: pictures, STRATAVORE_PAGE_FILES: files } = process.env;
const children = [];
const faults = [];
const pages = [];
const lostFiles = [];
let browser;

export const sleep = (ms) => new Promise((done) => setTimeout(done, ms));

export async function run(words, context = admin) {
  const running = promisify(execFile)(program, [...context, ...words], { maxBuffer: 1 << 28 });
  running.child.stdin.end();
  return await running;
}

/** Words are split at spaces; `more` is not. */
export const cli = async (words, ...more) => (await run([...words.split(" "), ...more])).stdout;
export const items = async (words) => JSON.parse(await cli(`${words} -o json`)).items;

export async function until(what, check) {
  const giveUp = Date.now() + PATIENCE;
  for (;;) {
    const result = await check();
    if (result) return result;
    assert.ok(Date.now() < giveUp, `waited in vain for ${what}`);
    await sleep(100);
  }
}

/** Starts the command line without a context. */
export function start(words, input) {
  const running = promisify(execFile)(program, words);
  if (input) running.child.stdin.end(input);
  children.push(running.child);
  let said = "";
  running.child.stderr.on("data", (text) => (said += text));
  return {
    said: () => said,
    exitCode: running.then(
      () => 0,
      ({ code }) => code,
    ),
  };
}

/** Starts `stratavore ui`. Each call of `link` gives a new login link. */
export function serve(context = admin) {
  const child = spawn(program, [...context, "ui", "--no-open", ...(files ? ["--files", files] : [])], {
    stdio: ["pipe", "pipe", "inherit"],
  });
  children.push(child);
  const lines = createInterface({ input: child.stdout })[Symbol.asyncIterator]();
  let asked = 0;
  const link = async () => {
    if (asked++ > 0) child.stdin.write("\n");
    return (await lines.next()).value ?? assert.fail("stratavore ui has ended");
  };
  return { child, link };
}

export async function newContext(options = {}) {
  // Playwright gives it a profile of its own. Only made-up names resolve, so it reaches nothing but loopback.
  browser ??= await chromium.launch({
    executablePath: execFileSync("sh", ["-c", "command -v chromium || command -v chromium-browser"], {
      encoding: "utf8",
    }).trim(),
    timeout: PATIENCE,
    args: [
      "--disable-background-networking",
      "--disable-component-update",
      "--disable-sync",
      "--no-pings",
      "--no-proxy-server",
      "--disable-gpu",
      "--host-resolver-rules=MAP *.test 127.0.0.1, MAP *.localhost 127.0.0.1, MAP * ~NOTFOUND, EXCLUDE 127.0.0.1, EXCLUDE 127.0.0.2",
    ],
  });
  const context = await browser.newContext({ viewport: WIDE, locale: "en-GB", ...options });
  context.setDefaultTimeout(PATIENCE);
  context.on("page", (page) => {
    pages.push(page);
    page.on("pageerror", (error) => faults.push(error.stack));
    const lost = (request, why) => request.url().includes("/api/") || lostFiles.push(`${request.url()}: ${why}`);
    page.on("requestfailed", (request) => lost(request, request.failure().errorText));
    page.on("response", (response) => response.status() >= 400 && lost(response.request(), response.status()));
    page.on("dialog", (dialog) => (faults.push(`a dialog: ${dialog.message()}`), dialog.dismiss()));
    // Refused and broken requests are part of the scenarios. Gitea's own page complains when the machine is slow.
    page.on(
      "console",
      (line) =>
        line.type() === "error" &&
        !/Failed to load resource|WebSocket|^slow init functions/.test(line.text()) &&
        faults.push(line.text()),
    );
  });
  return context;
}

export async function visit(link, options) {
  const page = await (await newContext(options)).newPage();
  await page.goto(link);
  await page.locator(".connection.good").waitFor();
  return page;
}

export const go = (page, hash) => page.evaluate((hash) => void (location.hash = hash), hash);
export const sees = (page, text) => page.getByText(text).filter({ visible: true }).first().waitFor();
export const press = (page, name) => page.getByRole("button", { name, exact: true }).click();
export const follow = (page, name) => page.getByRole("link", { name }).first().click();

/** Presses a button of a session's header, which may be in its menu. */
export async function act(page, name) {
  const actions = page.getByRole("group", { name: "Actions" });
  await actions.and(page.locator(":not([aria-busy=true])")).waitFor();
  const button = actions.getByText(name, { exact: true });
  await until(`the action ${name}`, async () => {
    await button.waitFor({ state: "attached" });
    if (!(await button.isVisible())) await actions.getByLabel("More actions").click();
    const place = page.url();
    return button.click({ timeout: 2000 }).then(
      () => true,
      // On a busy machine, the click can have landed all the same.
      () => page.url() !== place || page.getByRole("dialog").isVisible(),
    );
  });
}

/** Unfolds the further options of the form for a new task. */
export const unfold = (page) => page.locator("form.start > details").evaluate((more) => (more.open = true));

export const confirm = (page, name) => page.getByRole("dialog").getByRole("button", { name, exact: true }).click();
export const texts = (within, selector) => within.locator(selector).allTextContents();

/** Lets `edit` change the node's answers to a method. */
export const rewrite = (page, method, edit) =>
  page.route(`**/rpc/${method}`, async (route) => {
    const response = await route.fetch();
    const json = await response.json();
    if (response.ok()) edit(json);
    await route.fulfill({ response, json });
  });

/** Waits until the diffs in sight have exactly these lines of a kind. */
export const showsLines = (page, kind, lines, within = ".file") =>
  until(
    `the ${kind} lines ${lines}`,
    async () => String(await texts(page, `${within} .diff .${kind} code`)) === String(lines),
  );

/** Checks the present view: no fault by axe, nothing wider than the window, no markup of others. */
export async function inspect(page, name, { hasScript = true } = {}) {
  if (!(await page.evaluate("'axe' in window"))) await page.evaluate(axe.source);
  const looks = [
    [NARROW, "dark"],
    [WIDE, "light"],
  ];
  for (const [size, colorScheme] of looks) {
    await page.setViewportSize(size);
    await page.emulateMedia({ colorScheme });
    if (hasScript) await page.locator(`html[data-theme=${colorScheme}]`).waitFor();
    await page.locator(".loading").first().waitFor({ state: "detached" });
    const where = `${name}-${size.width}-${colorScheme}`;
    if (pictures) {
      mkdirSync(pictures, { recursive: true });
      await sleep(800);
      await page.screenshot({ path: `${pictures}/${where}.png` });
      const below = await page.locator("main").evaluate((main) => main.scrollHeight - main.clientHeight);
      if (below > 0) {
        await page.setViewportSize({ ...size, height: size.height + Math.min(below, 2000) });
        await sleep(300);
        await page.screenshot({ path: `${pictures}/${where}-whole.png` });
        await page.setViewportSize(size);
      }
    }
    const { violations } = await page.evaluate("axe.run({ resultTypes: ['violations'] })");
    faults.push(...violations.map(({ id, nodes }) => `${where}: ${id}: ${nodes[0].html} ${nodes[0].failureSummary}`));
    await until(`${where} to fit the window`, () =>
      page.evaluate(
        "[document.documentElement, document.querySelector('main')].every((it) => it.scrollWidth <= it.clientWidth)",
      ),
    );
  }
  assert.equal(await page.locator("#injected").count(), 0, `${name} has taken text for markup`);
}

/** The rows of the page's terminal, scrollback included. */
export const terminalText = (page) =>
  page.locator(".screen").evaluate(
    ({
      terminal: {
        buffer: { active },
      },
    }) => Array.from({ length: active.length }, (_, row) => active.getLine(row).translateToString(true)).join("\n"),
  );

export const shows = (page, text) =>
  until(`the terminal to show ${text}`, async () => (await terminalText(page)).includes(text));

export async function enter(page, line) {
  await page.locator("[data-phase=driving] .screen").click();
  await page.keyboard.insertText(line);
  await page.keyboard.press("Enter");
}

/** Runs a scenario, and leaves no process behind. */
export async function scenario(steps) {
  try {
    await steps();
    assert.deepEqual(faults, []);
  } catch (error) {
    console.error(error, faults);
    for (const page of pages.filter((page) => !page.isClosed()).slice(-2)) {
      console.error(page.url(), "\n", (await page.innerText("body", { timeout: 5000 }).catch(String)).slice(0, 3000));
    }
    console.error("files that did not arrive:", lostFiles.slice(-3).join(", ") || "none");
    process.exitCode = 1;
  } finally {
    await browser?.close();
    for (const child of children) child.kill("SIGKILL");
  }
}
