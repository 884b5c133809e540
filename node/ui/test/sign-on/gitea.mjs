// A colleague with an account on Gitea and only a browser stores a key, chooses a channel, and starts a session with a screenshot.

import assert from "node:assert/strict";
import { follow, inspect, press, scenario, sees, unfold } from "../browser.mjs";
import { facts, isIn, killLeader, open } from "./cluster.mjs";

async function signIn(name, meanwhile) {
  const page = await open("#/settings");
  await page.locator("#user_name").fill(name);
  await page.locator("#password").fill(facts.password);
  await press(page, "Sign In");
  meanwhile?.();
  await press(page, "Authorize Application");
  await isIn(page);
  return page;
}

/** Noise, so that it takes several requests. */
const paste = (field, isBroken) =>
  field.evaluate(async (field, isBroken) => {
    const canvas = new OffscreenCanvas(600, 400);
    const pixels = Uint8ClampedArray.from({ length: 600 * 400 * 4 }, () => Math.random() * 256);
    canvas.getContext("2d").putImageData(new ImageData(pixels, 600), 0, 0);
    const clipboardData = new DataTransfer();
    clipboardData.items.add(
      new File([isBroken ? "text" : await canvas.convertToBlob()], "shot.png", { type: "image/png" }),
    );
    field.dispatchEvent(new ClipboardEvent("paste", { clipboardData, bubbles: true }));
  }, isBroken);

async function settle(page) {
  await sees(page, "@writer in owner/web runs with your keys");
  assert.equal(await page.getByRole("link", { name: "People" }).count(), 0);
  await page.getByLabel("Key", { exact: true }).fill(` ${facts.key} `);
  await press(page, "Store key");
  await sees(page, "Replace key");
  await press(page, "Set up a provider");
  await page.getByLabel("Server URL").fill("http://127.0.0.1:1");
  await page.getByLabel("Default model").fill("claude-opus-5");
  await page.getByLabel("API key").fill(facts.key);
  await press(page, "Store provider");
  await sees(page, "cannot be reached");
  await inspect(page, "settings-new-provider");
  await page.getByLabel("Server URL").fill(facts.model_url);
  await press(page, "Store provider");
  await sees(page, "answered a test request");
  await press(page, "New channel");
  await page.getByLabel("Service").first().selectOption("slack");
  await page.getByLabel("Address of the incoming webhook").fill(facts.webhook);
  await page.getByLabel("A turn has ended").check();
  await inspect(page, "settings-new-channel");
  await press(page, "Add channel");
  await press(page, "Test slack");
  await sees(page, "has accepted the test message");
  await inspect(page, "settings");
}

async function work(page) {
  await follow(page, "Tasks");
  await follow(page, "New task");
  const prompt = page.getByLabel("Describe the task");
  await prompt.fill("mend what the picture shows");
  await paste(prompt, true);
  await sees(page, "is no image");
  await paste(prompt);
  await page.getByAltText("Image 1").waitFor();
  await page.reload();
  await page.getByAltText("Image 1").waitFor();
  await unfold(page);
  await page.getByLabel("Runs as").selectOption("chat");
  await inspect(page, "new-with-image");
  await press(page, "Start");
  await page.locator(".agent-said", { hasText: "Mended." }).waitFor();

  const message = page.getByRole("textbox", { name: "Message" });
  await message.fill("and a second picture");
  await paste(message);
  await page.locator(".composing img").waitFor();
  await page.reload();
  await page.locator(".composing img").waitFor();
  await inspect(page, "conversation-with-images");
  await press(page, "Send");
  await page.locator(".agent-said", { hasText: "Seen." }).waitFor();
  await page.locator(".person-said img").nth(1).waitFor();
  await page.locator(".composing img").waitFor({ state: "detached" });
}

await scenario(async () => {
  const page = await signIn("writer", killLeader);
  await settle(page);
  await work(page);
  for (const name of facts.others) await (await signIn(name)).close();
});
