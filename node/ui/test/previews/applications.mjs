// Uses the applications in chaos/previews as a reviewer would.

import assert from "node:assert/strict";
import { createHash, randomBytes } from "node:crypto";
import { press, sees } from "../browser.mjs";

export const originOf = (page) => new URL(page.url()).origin;

/** Waits for a text of the application, and fails at once if the preview does. */
export async function opens(page, text) {
  const failure = page.locator("[data-preview=failed]");
  await page.getByText(text, { exact: true }).or(failure).first().waitFor();
  assert.deepEqual(await failure.allInnerTexts(), []);
}

export async function useVite(page, heading) {
  await opens(page, heading);
  await sees(page, "The WebSocket works.");
}

export async function logIn(page) {
  await opens(page, "Username:");
  await page.getByLabel("Username").fill("ada");
  await page.getByLabel("Password").fill("made-up");
  await press(page, "Log in");
  await sees(page, "Hello, ada");
  await sees(page, "Upload: none");
}

export async function useDjango(page) {
  await logIn(page);
  const origin = originOf(page);
  const buffer = randomBytes(5 << 20);
  await page.getByLabel("File").setInputFiles({ name: "photo", mimeType: "application/octet-stream", buffer });
  await press(page, "Upload");
  await sees(page, createHash("sha256").update(buffer).digest("hex"));
  assert.equal(page.url(), `${origin}/?uploaded`);

  await page.evaluate(() => {
    new EventSource("/events").onmessage = ({ data }) => document.body.append(`The ${data} event. `);
  });
  await sees(page, "The first event.");
  await page.evaluate(() => void fetch("/unprotected", { method: "POST" }));
  await sees(page, "The second event.");
}
