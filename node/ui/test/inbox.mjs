// The page opens on reviews and failures, which stay until they are settled or dismissed.
// Arguments: the contexts of another developer and of a viewer.

import assert from "node:assert/strict";
import {
  act,
  cli,
  confirm,
  follow,
  go,
  inspect,
  MARKUP,
  NARROW,
  press,
  rewrite,
  run,
  scenario,
  sees,
  serve,
  texts,
  until,
  visit,
} from "./browser.mjs";

const [colleague, viewer] = process.argv.slice(2).map((file) => ["--context", file]);
const [REVIEW, PULLS, FAILED] = ["Ready for review", "Pull requests to review", "Failed or stuck"];

const task = (words, script, context) =>
  run(
    [
      ...`launch web --detach --isolation process --name ${words} --task`.split(" "),
      script,
      "--",
      "claude",
      "--allowedTools=Bash",
    ],
    context,
  );
const entry = (page, name) => page.locator(".entries > li", { has: page.getByRole("link", { name, exact: true }) });
const lists = (page, name, wanted) =>
  until(
    `${name}: ${wanted}`,
    async () => (await texts(page.getByRole("region", { name }), ".name")).sort().join(" ") === wanted,
  );

async function fill(page) {
  await page.getByRole("heading", { name: "Inbox" }).waitFor();
  await sees(page, "No tasks yet");
  await task("nothing", "say: All is well.");
  await sees(page, "Nothing needs you");
  await inspect(page, "inbox-calm");
  await task("parser", "run: echo a >a ;; say: - **Fixed** `__init__.py`, see [the notes](https://example.invalid).");
  await task("docs --pr", "run: echo b >b ;; say: The guide is written.");
  await task("speed --attempts 2 --choose manual", "run: echo c >c");
  await task("unsure", "say: Which database shall I use?");
  await task("flaky --check false --check-rounds 0", "run: echo d >d");
  await task("late --max-runtime 5s", "run: sleep 600");
  await task("killed", "run: sleep 600");
  await cli("kill killed");
  await task("theirs", "run: echo e >e", colleague);
  await lists(page, REVIEW, "parser speed");
  await lists(page, PULLS, "docs");
  await lists(page, "Waiting for your reply", "unsure");
  await lists(page, FAILED, "flaky late");
  await entry(page, "parser").getByText("Fixed __init__.py, see the notes.", { exact: true }).waitFor();
  await sees(page, "Other people have 1 open item");
  assert.match(await page.title(), /^\(6\) Inbox/);
  await inspect(page, "inbox-work");
  await follow(page, "Tasks");
  await sees(page.locator(".list"), "Fixed __init__.py, see the notes.");
  await follow(page, "Inbox");
  await press(page, "Show everybody's");
  await lists(page, REVIEW, "parser speed theirs");
  await page.getByLabel("Whose work").selectOption("mine");
}

async function dismiss(page) {
  await press(page, "Dismiss parser");
  await press(page, "Dismiss docs");
  await page.reload();
  await lists(page, REVIEW, "speed");
  await lists(page, PULLS, "");
  await page.getByText("Dismissed, or older").click();
  await press(page, "Restore docs");
  await cli("resume parser --detach -m", "run: echo more >>a");
  await lists(page, REVIEW, "parser speed");
  await lists(page, PULLS, "docs");
}

async function settle(page) {
  await press(entry(page, "unsure"), "Answer");
  await page.getByLabel("Your answer").fill("run: echo postgres >db");
  await inspect(page, "inbox-answer");
  await confirm(page, "Answer");
  await press(entry(page, "flaky"), "Fix");
  await inspect(page, "inbox-continue");
  await confirm(page, "Fix");
  await page.getByRole("dialog").waitFor({ state: "detached" });
  await go(page, "#/sessions/flaky/conversation");
  await sees(page, "Continue the task. It has not succeeded");
  await act(page, "Accept");
  await confirm(page, "Accept");
  await follow(page, "Back to the inbox");
  await follow(entry(page, "speed"), "Choose");
  await page
    .getByRole("button", { name: /^Choose/ })
    .first()
    .click();
  await confirm(page, "Choose");
  await follow(page, "Back to the inbox");
  await task("next --after parser", "run: echo f >f");
  await lists(page, REVIEW, "flaky next speed-1 unsure");
  await lists(page, FAILED, "late");
}

/** What would take days, or thousands of agents, is made from the real row of a pull request. */
async function madeUp(page) {
  await rewrite(page, "GetOverview", (answer) => {
    const real = answer.rows.find(({ name }) => name === "docs");
    const row = (name, stage, kind, more) => ({
      ...real,
      id: name,
      name,
      pull: undefined,
      stage,
      status_reason: { kind, text: `${kind}: ${MARKUP}` },
      ...more,
    });
    const many = Array.from({ length: 5000 }, (_, at) => row(`many-${at}`, "review", "changes"));
    const old = { active_at_unix_ms: 1 };
    const others = [
      row("merged", "done", "merged", { is_in_inbox: false }),
      row("moved", "working", "drain", { is_in_inbox: false, live: true, state: "working" }),
      row("stuck", "needs_you", "pull_stuck", old),
      row("old", "review", "changes", old),
      row("lost", "needs_you", "host_lost", { state: "lost", live: true, outcome: "", next: "hosts" }),
    ];
    answer.rows = answer.reset ? [...others, ...many] : [];
  });
  await page.reload();
  await sees(page, "Show more (4,992 left)");
  await sees(page, "older than a week (1)");
  await press(page.getByRole("region", { name: REVIEW }), "Dismiss all");
  await lists(page, REVIEW, "");
  await lists(page, FAILED, "lost stuck");
  await inspect(page, "inbox-stuck");
  await sees(entry(page, "lost"), "Host_lost: <img");
  await follow(entry(page, "lost"), "See host");
  const interrupted = page.getByRole("region", { name: "Interrupted work" });
  await sees(interrupted, "Host_lost: <img");
  await follow(interrupted, "moved");
  await page.locator(".one-session > .note", { hasText: "Drain: <img" }).waitFor();
  await go(page, "#/inbox");
  await press(page, "Dismiss all");
  await sees(page, "Nothing needs you");
  await page.unrouteAll({ behavior: "ignoreErrors" });
  await page.context().setOffline(true);
  await sees(page, "It is not known whether something needs you");
}

async function viewerOnPhone() {
  const page = await visit(await serve(viewer).link(), { viewport: NARROW });
  await page.locator(".row", { hasText: "parser" }).waitFor();
  assert.equal(await page.title(), "Tasks · Stratavore");
  assert.deepEqual(await texts(page, ".frame > nav a"), ["Inbox", "Tasks", "Projects", "Hosts", "More"]);
  await follow(page, "More");
  await follow(page, "Cluster");
  await sees(page, "leader");
  await page.locator("[aria-current]", { hasText: "More" }).click();
  await inspect(page, "more");
}

await scenario(async () => {
  const page = await visit(await serve().link());
  for (const step of [fill, dismiss, settle, madeUp, viewerOnPhone]) await step(page);
});
