// Projects and pools, also where their parts are forbidden or not known.
// Arguments: the contexts of a developer and of a viewer.

import assert from "node:assert/strict";
import {
  cli,
  confirm,
  follow,
  go,
  inspect,
  items,
  MARKUP,
  press,
  rewrite,
  scenario,
  sees,
  serve,
  visit,
} from "./browser.mjs";

const [developer, viewer] = process.argv.slice(2).map((file) => ["--context", file]);
const part = (page, name) => page.getByRole("region", { name });

async function read(page) {
  await cli("new notes --repo https://forge.invalid/team/notes.git");
  await cli("launch web --detach --isolation sandbox --unattended --pr --task", "run: echo a >a ;; say: It is added.");
  await cli("launch web --cron", "0 3 29 2 *", "--task", `update the dependencies ${MARKUP}`);
  await sees(page, "Pull requests to review");
  await follow(page, "Projects");
  await sees(page, "1 in a pull request");
  await inspect(page, "projects");
  await follow(page, "web");
  await sees(part(page, "Pull requests"), "#1 on the forge");
  await sees(part(page, "Outcomes"), "Opened");
  await sees(part(page, "Schedules"), "0 3 29 2 *");
  for (const text of ["mkdir -p deps", "host-0", "in a sandbox"]) await sees(part(page, "Environment"), text);
  await sees(part(page, "Allowed destinations"), "@detected");
  await inspect(page, "project");
  await follow(page, "web-1");
  await follow(page, "Back to the project");
}

async function lesserRoles() {
  const guest = await visit(await serve(viewer).link());
  await go(guest, "#/projects/web");
  for (const name of ["Pull requests", "Outcomes", "Environment"]) await sees(part(guest, name), "only to developers");
  await sees(guest, "0 3 29 2 *");
  assert.equal(await guest.locator("main button").count(), 0);
  await inspect(guest, "project-for-viewer");
  const page = await visit(await serve(developer).link());
  await go(page, "#/projects/web");
  await sees(page, "An operator can change the list");
}

async function change(page) {
  const destination = page.getByRole("textbox", { name: "Destination" });
  await destination.fill("@nonsense");
  await press(page, "Allow");
  await page.getByRole("alert").waitFor();
  await destination.fill("docs.example.invalid");
  await press(page, "Allow");
  await sees(page, "docs.example.invalid");
  for (const name of ["Remove @detected", "Remove schedule", "Remove the environment"]) {
    await page.getByRole("button", { name }).click();
    await confirm(page, "Remove");
    await page.getByRole("button", { name }).waitFor({ state: "detached" });
  }
  assert.deepEqual(await items("schedules"), []);
  await cli("projects set web --network open");
  await sees(page, "The network is open");
}

async function unknown(page) {
  await go(page, "#/projects/notes");
  await sees(page, "Pull requests need a connected forge");
  await sees(page, "No host has a warm environment");
  await inspect(page, "project-new");
  await page.route(/rpc\/(ListPulls|GetOutcomes|ListSchedules|ListPools)/, (route) => route.abort());
  await rewrite(page, "ListEnvironments", (answer) => answer.silent_hosts.push("host-9"));
  await page.reload();
  for (const name of ["Pull requests", "Outcomes", "Schedules"]) await part(page, name).getByRole("alert").waitFor();
  await sees(page, "host-9");
  assert.doesNotMatch(await page.innerText("main"), /None is open|No work|Nothing is scheduled|No host has a warm/);
  await go(page, "#/projects/missing");
  await sees(page, /no (such )?project/);
  await follow(page, "Hosts");
  await part(page, "Pools").getByRole("alert").waitFor();
  await page.unrouteAll({ behavior: "ignoreErrors" });
}

async function pools(page) {
  await sees(page, "There is no pool");
  await cli("pools set cloud --min 1 --max 5 --label zone=eu -- /bin/true");
  await cli("pools set spot --min 1 -- /bin/sh -c", `[ $0 = remove ] || { echo 'no quota ${MARKUP}'; exit 1; }`);
  await sees(page.locator(".pool", { hasText: "cloud" }), "1 of at most 5 machines");
  await page.getByText("What its command has printed").first().click();
  await sees(page, "no quota");
  await inspect(page, "pools");
}

await scenario(async () => {
  const page = await visit(await serve().link());
  for (const step of [read, lesserRoles, change, unknown, pools]) await step(page);
});
