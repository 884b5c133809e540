// What the scenarios of single sign-on share. chaos/tests/programs/sign_on.rs passes the facts as JSON.

import assert from "node:assert/strict";
import { once } from "node:events";
import { createServer, request } from "node:http";
import { buffer } from "node:stream/consumers";
import { items, newContext, press, run, start, until } from "../browser.mjs";

export const facts = JSON.parse(process.argv[2]);
/** Another site than the provider's, so that the browser's rules for cookies count. */
export const { url } = facts;

/** The server does not keep the script alive. */
export async function listen(address, handle) {
  const { hostname, port } = new URL(address);
  const server = createServer(handle).on("connection", (socket) => socket.unref());
  await once(server.listen(port, hostname), "listening");
  server.unref();
}

// A balancer. Callbacks and command lines reach another node than the page does.
await listen(url, async (incoming, outgoing) => {
  const { method, headers, url: path } = incoming;
  const body = await buffer(incoming).catch(() => "");
  const { port } = facts.nodes.at(/callback|poll/.test(path) ? -1 : 0);
  const passed = request({ host: "127.0.0.1", port, method, path, headers, agent: false }, (answer) =>
    answer.on("error", () => outgoing.destroy()).pipe(outgoing.writeHead(answer.statusCode, answer.headers)),
  );
  passed.on("error", () => outgoing.destroy()).end(body);
  outgoing.on("close", () => passed.destroy());
});

/** The first node leads. */
export const killLeader = () => process.kill(facts.nodes.shift().pid, "SIGKILL");

export async function open(place = "") {
  const page = await (await newContext()).newPage();
  await page.goto(`${url}/${place}`, { waitUntil: "commit" });
  return page;
}

export const isIn = (page) => page.locator(".connection.good").waitFor();

/** The name under which a browser or a token is admitted, if it is. */
export async function nameOf({ page, token }) {
  const cookies = (await page?.context().cookies(url)) ?? [];
  const headers = token
    ? { authorization: `Bearer ${token}` }
    : { cookie: cookies.map(({ name, value }) => `${name}=${value}`).join("; ") };
  const answer = await until("an answer", () =>
    fetch(`${url}/api/v1/whoami`, { headers }).then(
      (it) => it.status < 500 && it,
      () => false,
    ),
  );
  return (await answer.json()).name;
}

export const userNamed = async (name) => (await items("users")).find((user) => user.name === name);
export const isSuspended = (name, reason) =>
  until(`${name} to be suspended`, async () => (await userNamed(name)).suspension?.match(reason));

/** Waits until the provider has vouched for somebody twice more, so that a rotated token has been used too. */
export async function isConfirmedAgain(name) {
  const times = new Set();
  await until(`checks of ${name}`, async () => times.add((await userNamed(name)).account.confirmed_at).size > 2);
}

/** Runs `login`, and enters its code as a person would. Returns once the page names the machine. */
export async function beginLogin(page, context) {
  const login = start(["login", `${url}/#/sessions`, "--name", context]);
  const [, address, code, machine] = await until("a code", () =>
    /open (\S+) .* code (\S+)\n.* confirm (\S+)/.exec(login.said()),
  );
  await page.goto(`${url}/#/hosts`);
  await page.goto(address);
  await page.getByLabel("Code").fill(code.toLowerCase().replaceAll("-", " "));
  await press(page, "Continue");
  await page.getByText(`calls itself ${machine}`).waitFor();
  return login;
}

export async function confirmLogin(page, login) {
  await press(page, "Confirm");
  assert.equal(await login.exitCode, 0, login.said());
}

export const exitCodeAs = (context) =>
  run(["users"], ["--context", context]).then(
    () => 0,
    ({ code }) => code,
  );
