// Prints figures as one line of JSON. Arguments: the runner of a program that echoes, and a chat that asks before each message.

import { cli, go, newContext, scenario, serve, shows, sleep, until, items, visit } from "./browser.mjs";

const [echo, chat] = process.argv.slice(2);
const RUNNERS = 10_000;
const ui = serve();

const median = (values) => values.toSorted((a, b) => a - b)[values.length >> 1];

/** From the link to the inbox with all rows read, with an empty cache; and the bytes on the wire. */
async function firstPage() {
  const page = await (await newContext()).newPage();
  await page.addInitScript(() => {
    window.shown = new Promise((done) =>
      new MutationObserver(
        () => document.querySelector(".empty, .entries") && requestAnimationFrame(() => done(performance.now())),
      ).observe(document, { childList: true, subtree: true }),
    );
  });
  await page.goto(await ui.link());
  const ms = await page.evaluate("shown");
  const bytes = await page.evaluate(
    "performance.getEntries().reduce((sum, entry) => sum + (entry.transferSize ?? 0), 0)",
  );
  await page.context().close();
  return { ms, kB: bytes / 1000 };
}

async function firstPages() {
  const all = [];
  while (all.length < 5) all.push(await firstPage());
  return { ms: median(all.map(({ ms }) => ms)), kB: median(all.map(({ kB }) => kB)) };
}

/** From the key's event until its echo is in the terminal's cells. */
async function keystrokes(page) {
  await go(page, `#/sessions/${echo}/terminal`);
  await shows(page, "ready");
  await page.locator("[data-phase=driving] .screen").click();
  await page.locator(".screen").evaluate(({ terminal }) => {
    let pressed;
    window.echoes = [];
    addEventListener("keydown", (event) => (pressed = event.timeStamp), true);
    terminal.onWriteParsed(() => pressed && (echoes.push(performance.now() - pressed), (pressed = undefined)));
  });
  for (let key = 0; key < 200; key++) {
    await page.keyboard.press("a");
    // Spread over the time of a frame, as the keys of a person are.
    await sleep(100 + (key % 17));
  }
  return median(await page.evaluate("echoes"));
}

/** From before the message that makes the agent ask, to the frame that shows the card. */
async function questions(page) {
  await go(page, "#/inbox");
  const all = [];
  while (all.length < 21) {
    await until("the chat to be idle", async () => (await items("sessions")).some(({ state }) => state === "idle"));
    await sleep(300);
    await page.evaluate(() => {
      window.shown = new Promise((done) =>
        new MutationObserver((_, observer) => {
          const id = document.querySelector(".question.open")?.dataset.question;
          if (id) (observer.disconnect(), requestAnimationFrame(() => done({ id, at: Date.now() })));
        }).observe(document.body, { childList: true, subtree: true }),
      );
    });
    const sent = Date.now();
    await cli(`send ${chat}`, "true\n");
    const { id, at } = await page.evaluate("shown");
    all.push(at - sent);
    await cli(`inbox answer ${id} allow`);
    await page.getByRole("button", { name: "Clear answered" }).click();
  }
  return median(all);
}

/** The longest time between two frames while `step` is called in each. */
function longestFrame(page, step, frames) {
  return page.evaluate(`(async () => {
    let [last, longest] = [await new Promise(requestAnimationFrame), 0];
    for (let frame = 0; frame < ${frames}; frame++) {
      (${step})(frame);
      const now = await new Promise(requestAnimationFrame);
      [last, longest] = [now, Math.max(longest, now - last)];
    }
    return longest;
  })()`);
}

await scenario(async () => {
  const first = await firstPages();
  const page = await visit(await ui.link());
  const figures = {
    first_ms: first.ms,
    first_kb: first.kB,
    echo: await keystrokes(page),
    question: await questions(page),
  };
  await go(page, "#/sessions");
  for (let launched = 0; launched < RUNNERS; launched += 500)
    await cli("launch bench --detach --count 500 --label nowhere=yes -- true");
  await page.getByRole("button", { name: /^10,00\d Queued/ }).waitFor();
  await sleep(2000);
  figures.scroll = await longestFrame(page, (frame) => document.querySelector(".list").scrollTo(0, frame * 1900), 300);
  figures.filter = await longestFrame(
    page,
    (frame) => {
      const input = document.querySelector("input[type=search]");
      input.value = "bench-9876".slice(0, frame % 11);
      input.dispatchEvent(new Event("input"));
    },
    110,
  );
  await page.close();
  const full = await firstPages();
  console.log(JSON.stringify({ ...figures, full_ms: full.ms, full_kb: full.kB }));
});
