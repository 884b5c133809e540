// The real `oidc-provider`, with ways to change its accounts, its keys and its answers.

import { createSign, generateKeyPairSync, randomUUID } from "node:crypto";
import Provider from "oidc-provider";
import { press } from "../browser.mjs";
import { facts, listen, url } from "./cluster.mjs";

export const newKey = () => generateKeyPairSync("rsa", { modulusLength: 2048 }).privateKey;

/** `accounts` has the groups of each subject. `forge` changes the next ID tokens of sign-ins. */
export const provider = { accounts: new Map(), isDown: false, forge: undefined };
let handle;

function forged(token, ownKey) {
  const { header, claims, key = ownKey } = provider.forge;
  const changed = (part, changes) =>
    Buffer.from(JSON.stringify({ ...JSON.parse(Buffer.from(part, "base64url")), ...changes })).toString("base64url");
  const signed = [header, claims].map((changes, at) => changed(token.split(".")[at], changes)).join(".");
  return `${signed}.${key ? createSign("sha256").update(signed).sign(key, "base64url") : ""}`;
}

/** Starts anew with another key, and keeps what it has granted. */
export function rotateKey() {
  const key = newKey();
  const claimsOf = (sub) => ({
    sub,
    preferred_username: sub.split("|")[0],
    email: "same@example.invalid",
    groups: provider.accounts.get(sub),
  });
  const server = new Provider(facts.issuer, {
    adapter: Kept,
    clients: [
      {
        client_id: "farm",
        client_secret: facts.secret,
        redirect_uris: [`${url}/sign-in/callback`],
        grant_types: ["authorization_code", "refresh_token"],
      },
    ],
    jwks: { keys: [{ ...key.export({ format: "jwk" }), kid: randomUUID() }] },
    cookies: { keys: ["made up"] },
    pkce: { required: () => true },
    rotateRefreshToken: true,
    claims: { profile: ["preferred_username"], email: ["email"], groups: ["groups"] },
    findAccount: (_, sub) => (provider.accounts.has(sub) ? { accountId: sub, claims: () => claimsOf(sub) } : undefined),
  });
  server.use(async (context, next) => {
    await next();
    if (provider.forge && context.oidc?.params?.grant_type === "authorization_code")
      context.body.id_token = forged(context.body.id_token, key);
  });
  handle = server.callback();
}

const rows = new Map();

class Kept {
  constructor(kind) {
    this.keyOf = (id) => `${kind} ${id}`;
  }
  upsert = async (id, row) => void rows.set(this.keyOf(id), row);
  find = async (id) => rows.get(this.keyOf(id));
  findByUid = async (uid) => [...rows.values()].find((row) => row.kind === "Session" && row.uid === uid);
  consume = async (id) => void (rows.get(this.keyOf(id)).consumed = Math.floor(Date.now() / 1000));
  destroy = async (id) => void rows.delete(this.keyOf(id));
  revokeByGrantId = async (id) => rows.forEach((row, key) => row.grantId === id && rows.delete(key));
}

rotateKey();
await listen(facts.issuer, (request, response) =>
  provider.isDown ? response.writeHead(502).end() : handle(request, response),
);

export async function enterAccount(page, subject) {
  await page.locator("[name=login]").fill(subject);
  await page.locator("[name=password]").fill("any");
  await press(page, "Sign-in");
}

export const consent = (page) => press(page, "Continue");
