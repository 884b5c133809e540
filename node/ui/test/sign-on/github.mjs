// GitHub's OAuth, against a fake that follows GitHub's manual.

import assert from "node:assert/strict";
import { createHash } from "node:crypto";
import { text } from "node:stream/consumers";
import { follow, scenario, sees, until } from "../browser.mjs";
import { facts, isConfirmedAgain, isSuspended, listen, nameOf, open, url, userNamed } from "./cluster.mjs";

const membership = (login, state, role) => ({ state, role, organization: { login } });
const github = { login: "Octo-Cat", token: "gho_1", limited: 0, teams: [], orgs: [] };
let authorization;

function answer({ pathname, searchParams }, headers, form) {
  if (pathname === "/login/oauth/access_token") {
    assert.equal(headers.accept, "application/json");
    const challenge = createHash("sha256").update(form.get("code_verifier")).digest("base64url");
    assert.deepEqual(
      [form.get("client_id"), form.get("client_secret"), challenge],
      ["farm", facts.secret, authorization.get("code_challenge")],
    );
    return [
      200,
      github.token
        ? { access_token: github.token, scope: "read:org", token_type: "bearer" }
        : { error: "bad_verification_code" },
    ];
  }
  if (headers.authorization !== `Bearer ${github.token}`) return [401, { message: "Bad credentials" }];
  if (github.limited-- > 0) return [403, { message: "You have exceeded a secondary rate limit." }];
  if (pathname === "/api/v3/user") return [200, { id: 5_000_000_000, login: github.login, email: null }];
  const all = { "/api/v3/user/memberships/orgs": github.orgs, "/api/v3/user/teams": github.teams }[pathname];
  const size = Math.min(100, searchParams.get("per_page") ?? 30);
  return [200, all.slice((searchParams.get("page") - 1) * size).slice(0, size)];
}

await listen(facts.issuer, async (request, response) => {
  const address = new URL(request.url, facts.issuer);
  assert.ok(request.headers["user-agent"]);
  if (address.pathname === "/login/oauth/authorize") {
    authorization = address.searchParams;
    assert.deepEqual(
      ["scope", "redirect_uri"].map((name) => authorization.get(name)),
      ["read:org", `${url}/sign-in/callback`],
    );
    return response
      .writeHead(302, { location: `${url}/sign-in/callback?code=c&state=${authorization.get("state")}` })
      .end();
  }
  const [status, body] = answer(address, request.headers, new URLSearchParams(await text(request)));
  response.writeHead(status, { "content-type": "application/json; charset=utf-8" }).end(JSON.stringify(body));
});

await scenario(async () => {
  github.orgs = [membership("admins", "pending", "member"), membership("team", "active", "billing_manager")];
  const page = await open("#/settings");
  await sees(page, "names no group");
  github.orgs = [membership("Team", "active", "member")];
  github.teams = [...Array(100).keys(), "web"].map((slug) => ({ slug: String(slug), organization: { login: "Team" } }));
  await follow(page, "Sign in again");
  await sees(page, "You are octo-cat: viewer, developer in web.");

  Object.assign(github, { limited: 2, login: "renamed" });
  await until("the new login", async () => (await userNamed("octo-cat")).account.login === "renamed");
  await isConfirmedAgain("octo-cat");
  assert.equal(await nameOf({ page }), "octo-cat");

  Object.assign(github, { orgs: [], teams: [] });
  await isSuspended("octo-cat", /groups/);
  github.token = undefined;
  await isSuspended("octo-cat", /401/);
  await follow(page, "Sign in with");
  await sees(page, "has refused: bad_verification_code");
});
