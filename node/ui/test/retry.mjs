// "Edit and retry" for tasks that the command line has started, in a repository with the uncommitted file `local`.
// Argument: a colleague's context.

import assert from "node:assert/strict";
import { act, cli, go, inspect, press, scenario, sees, serve, unfold, until, visit } from "./browser.mjs";

const SHOW = "run: echo $COLOUR-${SHOP_TOKEN:+set}-$(cat local one two 2>/dev/null | xargs) >seen";

const sessionOf = (page, session) =>
  page.evaluate(async (body) => {
    const headers = { "Content-Type": "application/json", "Stratavore-Key": localStorage.getItem("stratavore.key") };
    return (await (await fetch("api/v1/rpc/GetSession", { method: "POST", headers, body })).json()).session;
  }, JSON.stringify({ session }));

const ended = (page, name) =>
  until(`the end of ${name}`, async () => {
    const session = await sessionOf(page, name);
    return !session.live && session.result && session;
  });

async function launch(name, flags, prompt) {
  const words = `launch web --detach --name ${name} --isolation process ${flags}`.trim();
  await cli(words, "--task", prompt, "--", "claude", "--allowedTools=Bash");
}

async function edit(page, name) {
  await go(page, `#/sessions/${(await ended(page, name)).id}`);
  await page.getByText(name).first().waitFor();
  await act(page, "Edit and retry");
}

async function start(page) {
  await page.locator("form.start button.primary[aria-disabled=false]").click();
  await page.waitForURL(/sessions\//);
  return ended(page, page.url().split("/").at(-1));
}

const seenBy = async ({ id }) => /\+\+\+ b\/seen\n.*\n\+(.*)/.exec(await cli(`sessions diff ${id}`))?.[1];

/** Without the ids, and the terminal that `launch` gives to every runner. */
const settings = ({ spec, after }) => ({
  ...spec,
  after,
  tty: undefined,
  rows: undefined,
  cols: undefined,
  session: { ...spec.session, id: undefined, origin: Boolean(spec.session.origin) },
});

async function uploaded(page) {
  const flags = "--from . -e COLOUR=red -e SHOP_TOKEN=made-up --max-cost 3 --max-runtime 20m --token-limit 900000";
  await launch("given", `${flags} --model claude-sonnet-5 --slots 2 --check true`, SHOW);
  await edit(page, "given");
  await sees(page, /first files, variables \(.*COLOUR, SHOP_TOKEN.*\), resources, token limit/);
  await sees(page, "up to $3 · up to 20 min");
  await inspect(page, "retry-inherited");
  assert.ok(!(await page.evaluate("JSON.stringify(localStorage)")).includes("made-up"));
  const again = await start(page);
  assert.deepEqual(settings(again), settings(await sessionOf(page, "given")));
  assert.equal(await seenBy(again), "red-set-mine");

  await edit(page, again.name);
  await press(page, "Leave them out");
  await sees(page, "It gets only what this form shows");
  await inspect(page, "retry-bare");
  assert.equal(await seenBy(await start(page)), "--");
}

async function ofColleague() {
  const page = await visit(await serve(["--context", process.argv[2]]).link());
  await edit(page, "given");
  await sees(page, /variables belong to \S+, and are not set: .*SHOP_TOKEN/);
  await inspect(page, "retry-colleague");
  assert.equal(await seenBy(await start(page)), "red--mine");
}

async function successor(page) {
  for (const name of ["one", "two"]) await launch(name, "", `run: echo ${name} >${name}`);
  await launch("both", "--after one --after two", SHOW);
  await edit(page, "both");
  await sees(page, "It builds on one, two");
  const again = await start(page);
  assert.deepEqual(settings(again), settings(await sessionOf(page, "both")));
  assert.equal(await seenBy(again), "--one two");
}

async function attempts(page) {
  await launch("rivals", "--attempts claude:claude-sonnet-5,claude:claude-opus-5 --choose manual --pr", "run: touch x");
  await edit(page, "rivals-1");
  await sees(page, /2 attempts · pull request/);
  await unfold(page);
  await page.getByLabel("Short name").fill("again");
  await start(page);
  for (const number of [1, 2])
    assert.deepEqual(settings(await ended(page, `again-${number}`)), settings(await ended(page, `rivals-${number}`)));
  assert.ok(!(await sessionOf(page, "again-1")).chosen && !(await sessionOf(page, "again-2")).chosen);
}

await scenario(async () => {
  const page = await visit(await serve().link());
  for (const step of [uploaded, ofColleague, successor, attempts]) await step(page);
});
