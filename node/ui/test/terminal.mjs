// The terminal of a shell, on a telephone and behind hostile proxies. Arguments: the runner, and a file for the cells that the page shows.

import assert from "node:assert/strict";
import { writeFileSync } from "node:fs";
import { isDeepStrictEqual } from "node:util";
import {
  cli,
  enter,
  go,
  MARKUP,
  NARROW,
  press,
  scenario,
  sees,
  serve,
  shows,
  terminalText,
  until,
  visit,
} from "./browser.mjs";

const [runner, cellsFile] = process.argv.slice(2);
const ui = serve();

const cells = (page) =>
  page.locator(".screen").evaluate(
    ({
      terminal: {
        rows,
        cols,
        buffer: { active },
      },
    }) => {
      const colour = (isDefault, isRgb, value) =>
        isDefault ? null : isRgb ? [value >> 16, (value >> 8) & 255, value & 255] : value;
      const cell = (it) => ({
        text: it.getChars() || " ",
        // The second half of a wide character has no look of its own.
        ...(it.getWidth() > 0 && {
          foreground: colour(it.isFgDefault(), it.isFgRGB(), it.getFgColor()),
          background: colour(it.isBgDefault(), it.isBgRGB(), it.getBgColor()),
          bold: it.isBold() > 0,
          underline: it.isUnderline() > 0,
          inverse: it.isInverse() > 0,
        }),
      });
      const row = (y) => Array.from({ length: cols }, (_, x) => cell(active.getLine(active.baseY + y).getCell(x)));
      return { rows: Array.from({ length: rows }, (_, y) => row(y)), cursor: [active.cursorY, active.cursorX] };
    },
  );

async function attached(options, prepare) {
  const page = await visit(await ui.link(), options);
  await prepare?.(page);
  await go(page, `#/sessions/${runner}/terminal`);
  return page;
}

/** Until `stty sane` has run, the terminal takes Enter for an ordinary character, and the shell would never see the line. */
const isSane = (page) => until("the prompt", async () => /\$\s*$/.test(await terminalText(page)));

async function leave(page) {
  await page.close();
  // Refused while the page has the keyboard.
  await until("the keyboard to be free", () =>
    cli(`send ${runner}`, "\n").then(
      () => true,
      () => false,
    ),
  );
}

async function telephone() {
  const page = await attached({ viewport: NARROW, isMobile: true, hasTouch: true });
  await enter(page, "stty raw -echo; echo re''ady; head -c 18 | od -An -tx1 -w18; stty sane");
  await shows(page, "ready");
  for (const name of ["Esc", "Tab", "Shift Tab", "Left", "Down", "Up", "Right", "Ctrl"])
    await page.getByRole("button", { name, exact: true }).tap();
  await page.keyboard.press("c");
  await until("the keys", async () =>
    (await terminalText(page)).replace(/\s/g, "").includes("1b091b5b5a1b5b441b5b421b5b411b5b4303"),
  );
  await isSane(page);

  const second = await attached();
  await sees(second, "has the keyboard; you watch");
  await press(second, "Take the keyboard");
  await sees(page, "has the keyboard; you watch");
  await enter(second, "echo $((6 * 7))-taken");
  await shows(page, "42-taken");
  await page.close();
  await leave(second);
}

async function behindProxies() {
  const cutSockets = (page) =>
    page
      .addInitScript(() => {
        const Real = WebSocket;
        window.WebSocket = function () {
          return new Real(`ws://${location.host}/no-such-socket`);
        };
      })
      .then(() => page.reload());
  const events = await attached({}, cutSockets);
  await enter(events, "echo $((6 * 7))-events");
  await shows(events, "42-events");
  assert.doesNotMatch(await events.innerText(".terminal-status"), /proxy/);
  await leave(events);

  const polled = await attached({}, async (page) => {
    await cutSockets(page);
    await page.route(/rpc\/Attach/, () => {});
  });
  await sees(polled, "A proxy holds streams back");
  await enter(polled, "echo $((6 * 7))-polled");
  await shows(polled, "42-polled");
  await polled.close();
}

async function restartsAndEnds() {
  await cli(
    "launch web --detach --no-tty --name piped -- sh -c",
    "n=$(ls | grep -c ^start); touch start; echo one; echo start-$n; read x; echo bye-$x; exit 4",
  );
  const page = await visit(await ui.link());
  await go(page, "#/sessions/piped");
  await shows(page, "one\nstart-0");
  await cli("restart piped");
  await shows(page, "start-1");
  await enter(page, "now");
  await sees(page, "The program has ended with code 4");
  await page.reload();
  await shows(page, "bye-now");
  await page.close();
}

async function picture() {
  const page = await attached();
  // The shim answers queries; an answer of the page too would be typed into the shell.
  await enter(
    page,
    String.raw`stty raw -echo; printf '\033[6n'; dd bs=64 count=1 >/dev/null 2>&1; printf 're''ad\r\n'; head -c 1 | od -An -c; stty sane`,
  );
  await shows(page, "read\n");
  await page.keyboard.press("Q");
  await shows(page, "   Q");
  await isSane(page);
  const text = String.raw`\033[1;31mbold red\033[m \033[4;38;5;208munderlined\033[m \033[7minverse\033[m \033[48;2;10;80;160mtrue colour\033[m\n日本語 ü ─┬─ 🙂\ta tab\n`;
  await enter(
    page,
    String.raw`seq 1 200; printf '${text}${MARKUP}\033]0;${MARKUP}\007\n%0300d\n\033[3;40Hplaced\033[99H\n' 7; echo dra''wn`,
  );
  await shows(page, "drawn\n$ ");
  await shows(page, MARKUP);
  assert.equal(await page.locator("#injected").count(), 0);
  assert.doesNotMatch(await page.title(), /img/);
  await page.keyboard.press("Control+]");
  assert.equal(await page.evaluate("document.activeElement.className"), "terminal-status");

  const live = await cells(page);
  await page.reload();
  await until("the same cells from a snapshot", async () => isDeepStrictEqual(await cells(page), live));
  await shows(page, `${Array.from({ length: 150 }, (_, at) => at + 1).join("\n")}\n`);
  writeFileSync(cellsFile, JSON.stringify(live));
}

await scenario(async () => {
  await telephone();
  await behindProxies();
  await restartsAndEnds();
  await picture();
});
