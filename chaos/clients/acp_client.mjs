// Lets a test speak through the ACP SDK, as an editor does: acp_client.mjs CLIENTS-DIR AGENT-COMMAND...
// Stdin and stdout carry JSON-RPC as with the agent itself, but all that comes out has passed the SDK and its validation.
import { spawn } from "node:child_process";
import { createInterface } from "node:readline";
import { Readable, Writable } from "node:stream";
import { pathToFileURL } from "node:url";

const [clients, command, ...words] = process.argv.slice(2);
const acp = await import(pathToFileURL(`${clients}/node_modules/@agentclientprotocol/sdk/dist/v1/stable/acp.js`));

const print = (message) => console.log(JSON.stringify({ jsonrpc: "2.0", ...message }));
const open = new Map();
const child = spawn(command, words, { stdio: ["pipe", "pipe", "inherit"] });
child.on("exit", (code) => (process.exitCode = code ?? 1));

const { agent } = acp
  .client({ name: "tests" })
  .onNotification("session/update", ({ method, params }) => print({ method, params }))
  .onRequest("session/request_permission", ({ method, params, requestId, signal }) => {
    signal.addEventListener("abort", () => print({ method: "$/cancel_request", params: { requestId } }));
    print({ id: requestId, method, params });
    return new Promise((resolve) => open.set(requestId, resolve));
  })
  .connect(acp.ndJsonStream(Writable.toWeb(child.stdin), Readable.toWeb(child.stdout)));

for await (const line of createInterface({ input: process.stdin })) {
  const { id, method, params, result } = JSON.parse(line);
  if (!method) open.get(id)(result);
  else if (id === undefined) await agent.notify(method, params);
  else {
    agent.request(method, params).then(
      (result) => print({ id, result }),
      ({ code, message, data }) => print({ id, error: { code, message, data } }),
    );
  }
}
child.stdin.end();
