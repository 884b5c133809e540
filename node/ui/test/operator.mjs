// What the scenarios of an admin share.

import { cli } from "./browser.mjs";

export const field = (page, label) => page.getByRole("dialog").getByLabel(new RegExp(`^${label}`));
export const card = (page, name) => page.locator("section.card", { has: page.getByRole("heading", { name }) });
export const task = (name, prompt, flags = "") =>
  cli(
    `launch web --detach --name ${name} --isolation process --workspace scratch ${flags}`.trim(),
    "--task",
    prompt,
    "--",
    "claude",
    "--allowedTools=Bash",
  );
