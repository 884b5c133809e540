// Nothing is answered by accident. Arguments: the command of an agent that asks before it runs a message.

import assert from "node:assert/strict";
import { cli, go, items, press, scenario, sees, serve, until, visit } from "./browser.mjs";

await scenario(async () => {
  const page = await visit(await serve().link());
  const card = (text) => page.locator("article.question", { hasText: text });
  const allow = (text) => card(text).getByRole("button", { name: "Allow", exact: true });
  const idOf = (text) => card(text).getAttribute("data-question");
  const open = async () => (await items("inbox")).filter(({ state }) => state === "open").map(({ id }) => id);
  await go(page, "#/inbox");
  await sees(page, "No tasks yet");

  // A finger that was already on its way when the first card came.
  await page.evaluate(() => {
    new MutationObserver((_, observer) => {
      const button = document.querySelector(".answers button");
      if (button) (observer.disconnect(), button.click());
    }).observe(document.body, { childList: true, subtree: true });
  });
  const long = `echo ${"long ".repeat(1000)}the-end`;
  for (const [name, message] of [
    ["one", "echo first"],
    ["two", "echo \u202esecond"],
    ["three", long],
  ]) {
    await cli(
      `launch web --detach --no-tty --workspace scratch --name ${name} --agent acp --`,
      ...process.argv.slice(2),
    );
    await until(`${name} to be idle`, async () =>
      (await items("sessions")).some((it) => it.name === name && it.state === "idle"),
    );
    await cli(`send ${name}`, `${message}\n`);
    await card(name).waitFor();
  }
  await card("the-end").waitFor();
  assert.doesNotMatch(await card("second").innerText(), /\u202e/);
  const ids = [await idOf("first"), await idOf("second"), await idOf("the-end")];
  assert.deepEqual(await open(), ids);

  // An answer from elsewhere moves nothing.
  const before = await allow("second").boundingBox();
  await cli(`inbox answer ${ids[0]} deny`);
  await card("first")
    .getByText(/^Denied by .* on the command line/)
    .waitFor();
  assert.deepEqual(await allow("second").boundingBox(), before);

  // What has just moved takes no press.
  await allow("second").click({ trial: true });
  await allow("second").evaluate((button) => {
    document.querySelector(".question").style.marginTop = "80px";
    button.click();
  });
  await allow("second").click({ trial: true });
  assert.deepEqual(await open(), ids.slice(1));

  // An answer that comes second is told who was first.
  await page.route(
    /rpc\/AnswerQuestion/,
    async (route) => {
      await cli(`inbox answer ${ids[1]} deny`);
      await route.continue();
    },
    { times: 1 },
  );
  await allow("second").click();
  await card("second").getByRole("alert").waitFor();
  await card("second")
    .getByText(/^Denied by/)
    .waitFor();

  await cli("kill three");
  await card("three")
    .getByText(/^Closed without an answer/)
    .waitFor();
  await press(page, "Clear answered");
  await sees(page, "Nothing needs you");
  await until("the earlier ones", async () => (await page.locator(".earlier li").count()) === 3);
});
