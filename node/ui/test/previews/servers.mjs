// A front end calls its API, and nothing reaches a server that has the API's port on the reviewer's own computer.

import assert from "node:assert/strict";
import { once } from "node:events";
import { createServer } from "node:http";
import { go, inspect, items, newContext, press, scenario, sees, serve, until, visit } from "../browser.mjs";
import { opens } from "./applications.mjs";

const [link, apiPort] = process.argv.slice(2);
const received = [];

async function listen(port) {
  const server = createServer((request, response) => (received.push(request.url), response.end()));
  await once(server.listen(port, "127.0.0.1").unref(), "listening");
  return `http://127.0.0.1:${server.address().port}`;
}

async function usesItsApi(page, api) {
  await opens(page, "Shop");
  await sees(page, "apples");
  await sees(page, "Note for this preview: Log in as <b>demo.");
  assert.equal(await page.evaluate("document.compatMode"), "CSS1Compat");
  const statuses = await page.evaluate(async (api) => {
    const post = (body) => ({ method: "POST", body, credentials: "include" });
    const byRequest = new XMLHttpRequest();
    const answers = [
      await fetch(`${API}/items`, post("before the login")),
      await fetch(`${API}/login`, post("demo")),
      await fetch(`${API}/items`, post("pears")),
      await fetch(`${api}/items`, post("plums")),
      await fetch(new Request(`${api}/items`, post("figs"))),
    ];
    byRequest.open("POST", `${api}/items`, false);
    byRequest.send("dates");
    return [...answers, byRequest].map(({ status }) => status);
  }, api);
  assert.deepEqual(statuses, [403, 200, 200, 200, 200, 200]);
  await press(page, "Close");
  await page.reload();
  await sees(page, /apples\s+pears\s+plums\s+figs\s+dates/);
  assert.equal(await page.getByText("Note for this preview").count(), 0);
}

/** Tries each kind of request. */
const reach = (page, url) =>
  page.evaluate(async (url) => {
    const add = (tag, properties) => document.body.appendChild(Object.assign(document.createElement(tag), properties));
    const ended = (target) => new Promise((done) => (target.onerror = target.onload = target.onmessage = done));
    const code = `fetch("${url}/worker", {mode: "no-cors"}).catch(String).then(() => postMessage(0))`;
    await fetch(`${url}/fetch`, { method: "POST", mode: "no-cors" }).catch(String);
    await ended(add("img", { src: `${url}/image` }));
    await ended(add("script", { src: `${url}/script` }));
    await ended(add("iframe", { src: `${url}/frame`, name: "frame" }));
    await ended(new Worker(URL.createObjectURL(new Blob([code]))));
    await Promise.try(() => ended(new WebSocket(`${url.replace("http", "ws")}/socket`))).catch(String);
    navigator.sendBeacon(`${url}/beacon`);
    add("form", { action: `${url}/form`, method: "post", target: "frame" }).submit();
  }, url);

async function listsAndStops() {
  const ui = await visit(await serve().link());
  await go(ui, "#/sessions");
  await ui.getByRole("link", { name: "1 preview" }).click();
  await sees(ui, "Log in as <b>demo.");
  await inspect(ui, "previews");
  await press(ui, "Log");
  await sees(ui, /api \| .*POST \/login/);
  await inspect(ui, "preview-log");
  await press(ui, "Close");
  await press(ui, "Stop");
  await sees(ui, "No previews are running");
  assert.deepEqual(await items("preview"), []);
}

await scenario(async () => {
  const [api, other] = [await listen(Number(apiPort)), await listen(0)];
  const open = async (context) => {
    const page = await context.newPage();
    page.removeAllListeners("console");
    return page;
  };
  const page = await open(await newContext());
  await page.goto(link, { waitUntil: "commit" });
  await usesItsApi(page, api);
  await reach(page, other);
  await sees(page, `Stratavore blocked a request to ${other}. That address is not part of the preview.`);
  await page.evaluate((api) => void (new Image().src = `${api}/image`), api);
  await sees(page, "use the path /.servers/api/ instead");
  assert.deepEqual(received, []);

  // The same requests do arrive from a page that is no preview.
  const unguarded = await open(page.context());
  await unguarded.goto(other);
  await reach(unguarded, api);
  await until("all kinds of request", () => new Set(received.filter((path) => !/^\/$|icon/.test(path))).size === 8);
  await listsAndStops();
});
