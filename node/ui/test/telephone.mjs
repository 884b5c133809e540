// A telephone, admitted by the link of a QR code, starts a shell and reads awkward diffs until it is removed.

import assert from "node:assert/strict";
import {
  cli,
  enter,
  follow,
  inspect,
  items,
  NARROW,
  press,
  scenario,
  sees,
  shows,
  texts,
  unfold,
  until,
  visit,
} from "./browser.mjs";

/** These files come after one that fills the first answer. */
async function readByFile(page) {
  await press(page, "huge new");
  await cli("exec web-1 -- sh -c", "sed -i s/^100$/changed/ 'long[1]'");
  await press(page, "Refresh");
  await press(page, "long[1]");
  const unchanged = (count) =>
    until(`${count} lines of context`, async () => (await page.locator(".diff .same").count()) === count);
  for (const [count, button] of [
    [6, "More context"],
    [50, "Whole file"],
    [199, "Only the changes"],
  ]) {
    await unchanged(count);
    await press(page, button);
  }
  await unchanged(6);
  await inspect(page, "diff-by-file");

  await cli("exec web-1 -- sh -c", "mkdir z; for n in $(seq 1000 2999); do echo $n >z/$n; done");
  await press(page, "Refresh");
  await sees(page, "Files 1 to 2,000 of 2,006");
  await page.getByText("Next files").first().click();
  await sees(page, "Files 2,001 to 2,006");
  await press(page, "z/2999 new");
  await page.locator(".added code", { hasText: "2999" }).waitFor();
  await inspect(page, "diff-further-files");
}

await scenario(async () => {
  const { url } = JSON.parse(await cli("ui --phone -o json"));
  const page = await visit(url, { viewport: NARROW, isMobile: true, hasTouch: true });
  await follow(page, "New task");
  await page.getByLabel(/^Agent/).selectOption("command");
  await unfold(page);
  await page.getByLabel("Isolation").selectOption("PROCESS");
  await page.getByLabel("Works in").selectOption("WORKTREE");
  await press(page, "Start");
  await enter(
    page,
    String.raw`mkdir -p 'a b'; mv list 'a b/c d'; rm gone; printf '\0\1' >bytes; printf -- '-- x\n++ y' >"$(printf 'two\nlines')"; echo do''ne`,
  );
  await shows(page, "done");

  await follow(page, "Changes");
  const headers = async () => (await texts(page, ".file > header")).map((text) => text.replace(/Viewed$/, ""));
  await until("four files", async () => (await headers()).length === 4);
  assert.deepEqual(await headers(), [
    "a b/c d renamed from list +0 −0",
    "bytes new, binary +0 −0",
    "gone deleted +0 −1",
    "two‹U+000A›lines new +2 −0",
  ]);
  assert.deepEqual(await page.locator(".diff .added code").allTextContents(), ["-- x", "++ y"]);

  await cli("exec web-1 -- sh -c", "seq 1 300000 >huge");
  await press(page, "Refresh");
  await sees(page, "5 files");
  await press(page, "huge new");
  await sees(page, "The page shows the first 1 MiB");
  assert.ok((await page.locator(".diff div").count()) < 2000);
  await readByFile(page);

  const make =
    "git init -qb next ~/r; cd ~/r; git -c user.name=T -c user.email=t@example.invalid commit -qm its-tip --allow-empty; pwd";
  await cli("new app --branch main --repo", (await cli("exec web-1 -- sh -c", make)).trim());
  await follow(page, "All tasks");
  await follow(page, "New task");
  await page.getByLabel("Project").first().selectOption("app");
  await page.getByLabel(/^Agent/).selectOption("command");
  await unfold(page);
  await page.getByLabel("Isolation").selectOption("PROCESS");
  await page.getByLabel("Branch").fill("next");
  await inspect(page, "new-from-repository");
  await press(page, "Start");
  await enter(page, "git --no-pager log --format=%s");
  await shows(page, "its-tip");

  await follow(page, "All tasks");
  await follow(page, "New task");
  await page.getByLabel(/^Agent/).selectOption("claude");
  await page.getByLabel("Describe the task").fill("an unsent draft");
  const storage = () => page.evaluate(() => JSON.stringify(localStorage));
  assert.match(await storage(), /an unsent draft/);
  const [{ id }] = await items("users devices");
  await cli(`users devices --remove ${id}`);
  await sees(page, "This browser is not signed in");
  assert.doesNotMatch(await page.innerText("body"), /huge/);
  assert.doesNotMatch(await storage(), /an unsent draft/);
});
