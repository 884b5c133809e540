// Hunks that begin inside a string or comment of many lines. It runs in a repository.

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { writeFileSync } from "node:fs";
import { cli, go, inspect, scenario, serve, visit } from "./browser.mjs";

const prose = (lines) => "if it is not in the list, return it\n".repeat(lines);
/** The first two hunks have the end of their string or comment, and the others have neither end. */
const FILES = [
  ["a.py", "string", `def sign(key):\n    """Signs.\n${prose(9)}for OLD keys\n    """\n    return key\n`],
  ["b.rs", "comment", `/*\n${prose(9)}for OLD keys\n */\nfn sign() {}\n`],
  ["c.js", "string", `const help = \`\n${prose(40)}for OLD keys\n${prose(9)}\`;\n`],
  ["d.lua", "comment", `--[[\n${prose(9)}for OLD keys\n${prose(9)}]]\n`],
];

async function check(page, files) {
  for (const [name, style] of files) {
    const file = page.locator(".file", { has: page.getByRole("heading", { name }) });
    await file.scrollIntoViewIfNeeded();
    await file.locator(`.added .hljs-${style}`, { hasText: "NEW" }).waitFor();
    await file.locator(`.removed .hljs-${style}`, { hasText: "OLD" }).waitFor();
  }
  assert.deepEqual((await page.locator(".hljs-keyword").allTextContents()).slice(0, 2), ["return", "fn"]);
}

await scenario(async () => {
  for (const [name, , text] of FILES) writeFileSync(name, text);
  execFileSync("git", ["add", ...FILES.map(([name]) => name)]);
  await cli(
    "launch web --detach --from . --isolation process --task",
    "run: sed -i s/OLD/NEW/ ?.*",
    "--",
    "claude",
    "--allowedTools=Bash",
  );
  await cli("wait web-1");
  const page = await visit(await serve().link());
  await go(page, "#/sessions/web-1/changes");
  await check(page, FILES);
  await inspect(page, "colours");

  // Without the whole file, as in a conversation.
  await page.route(/GetDiff/, (route) => (route.request().postDataJSON().path ? route.abort() : route.continue()));
  await page.reload();
  await check(page, FILES.slice(0, 2));
});
