// A conversation: Markdown that is hostile too, tool calls and edits, messages that wait, and more than one part.
// Argument: an idle chat that may use Bash and Write. Its model repeats a message that is no script.

import assert from "node:assert/strict";
import {
  cli,
  confirm,
  follow,
  go,
  inspect,
  MARKUP,
  press,
  scenario,
  sees,
  serve,
  showsLines,
  texts,
  until,
  visit,
} from "./browser.mjs";

const [name] = process.argv.slice(2);
const CALLS = 90;
const MARKDOWN = `This is **bold**, \`a < b &amp; c\` and &lt;not&gt; ${MARKUP}

#### Plan

- [x] done
- [ ] open

| file | lines |
|---|--:|
| \`__init__.py\` | 12 |

\`\`\`rust
fn main() { println!("${"wide ".repeat(40)}"); }
\`\`\`

<script>alert(1)</script>

![chart](https://images.invalid/chart.png) [safe](https://docs.invalid/) [unsafe](javascript:alert(1))

${">".repeat(60)} deep`;

async function say(page, message) {
  await page.getByLabel("Message", { exact: true }).fill(message);
  await page.keyboard.press("Enter");
  await until(
    "the field to be empty",
    async () => (await page.getByLabel("Message", { exact: true }).inputValue()) === "",
  );
}

async function markdown(page) {
  await say(page, MARKDOWN);
  const answer = page.locator(".agent-said");
  await answer.locator(".hljs-keyword", { hasText: "fn" }).waitFor();
  assert.equal(
    await answer.locator("p").first().textContent(),
    `Heard: This is bold, a < b &amp; c and <not> ${MARKUP}`,
  );
  assert.deepEqual(await texts(answer, "strong, h3, th, td"), ["bold", "Plan", "file", "lines", "__init__.py", "12"]);
  assert.deepEqual(await answer.locator("li [role=img]").evaluateAll((all) => all.map((box) => box.ariaLabel)), [
    "Done",
    "To do",
  ]);
  assert.deepEqual(await answer.locator("a").evaluateAll((all) => all.map((link) => link.href)), [
    "https://images.invalid/chart.png",
    "https://docs.invalid/",
  ]);
  assert.equal(await page.locator(".conversation :is(img, script)").count(), 0);
  await answer.getByText("<script>alert(1)</script>").waitFor();
  assert.match(await page.locator(".person-said").textContent(), /This is \*\*bold\*\*/);
}

async function toolsAndWaitingMessages(page) {
  const write = JSON.stringify({ file_path: "new.js", content: `let a = 1;\n// ${MARKUP}\n` });
  const script = `tool: Write ${write} ;; run: seq 1 500; false ;; run: until rm go; do sleep 0.2; done 2>/dev/null`;
  // A message that waits from the beginning of a turn keeps later ones from joining that turn.
  await cli(`send ${name}`, `${script}\nNever mind\n`);
  await showsLines(page, "added", ["let a = 1;", `// ${MARKUP}`], ".conversation");
  const failed = page.locator(".call", { hasText: "seq 1 500" });
  await failed.getByText("failed").waitFor();
  assert.equal(await failed.locator("pre").count(), 0);
  await failed.locator("summary").click();
  assert.match(await failed.locator(".result").textContent(), /\n499\n500$/);

  await press(page, "Rewind to the files after turn 1");
  await confirm(page, "Rewind");
  await page.getByRole("alert").getByText("in the middle of a turn").waitFor();
  await press(page, "Cancel");

  await page.getByLabel("Message", { exact: true }).focus();
  await page.keyboard.type("Two");
  await page.keyboard.press("Shift+Enter");
  await page.keyboard.type("lines");
  await page.reload();
  await press(page, "Send");
  const waiting = () => texts(page, ".mailbox summary");
  await until("two messages to wait", async () => String(await waiting()) === "Never mind,Two\nlines");
  await inspect(page, "conversation-waiting");
  await page.getByRole("button", { name: "Withdraw" }).first().click();
  await until("one message to wait", async () => (await waiting()).length === 1);
  await cli(`exec ${name} -- touch go`);
  await page.locator(".agent-said", { hasText: "Heard: Two" }).waitFor();
  await page.locator(".mailbox").waitFor({ state: "detached" });
  assert.doesNotMatch(await page.locator(".conversation").textContent(), /Never mind/);
}

async function parts(page) {
  const commands = Array.from({ length: CALLS }, (_, at) => `echo ${at}`);
  await say(page, `${commands.map((command) => `run: ${command}`).join(" ;; ")} ;; say: That was all.`);
  const last = page.locator(".agent-said", { hasText: "That was all." });
  await last.waitFor();
  await page.reload();
  await last.waitFor();
  assert.equal(await page.locator(".person-said").count(), 0);
  await page.getByRole("button", { name: /^Show earlier/ }).click();
  await until("the first message", async () => (await page.locator(".person-said").count()) === 4);
  assert.equal(await page.getByRole("button", { name: /^Show earlier/ }).count(), 0);
  const [pane, end] = [await page.locator(".conversation").boundingBox(), await last.boundingBox()];
  assert.ok(end.y > pane.y && end.y < pane.y + pane.height, "what was in sight has stayed there");
  await page.getByText(`${CALLS} tool calls`).click();
  await sees(page, "echo 0");
  assert.deepEqual(await texts(page, "details.calls .call summary code"), commands);
}

/** The event of a scroll can come after the reader has left. `scenario` fails on any error of the page. */
async function lateScroll(page) {
  const pane = await page.locator(".conversation").elementHandle();
  await follow(page, "Changes");
  await page.locator(".conversation").waitFor({ state: "detached" });
  await pane.dispatchEvent("scroll");
}

await scenario(async () => {
  const page = await visit(await serve().link());
  await go(page, `#/sessions/${name}`);
  for (const step of [markdown, toolsAndWaitingMessages, parts, lateScroll]) await step(page);
});
