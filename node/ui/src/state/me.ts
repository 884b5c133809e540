// Who uses the page. Roles only decide what is offered; the node decides what is allowed.

import { signal } from "@preact/signals";
import { Failure, login, refusal, request, sleep } from "../api/http";
import type { Roles } from "../api/types";
import { findProvider, setWaitsForPress, signInAtOnce } from "./signOn";

interface Me {
  name: string;
  roles: Roles;
  through: "certificate" | "token" | "device";
  device: string;
  /** Only after single sign-on. */
  recent_until_unix_ms?: number;
}

export const me = signal<Me | undefined>(undefined);
/** Why it is not known yet who that is. */
export const startFailure = signal<Failure | undefined>(undefined);

/** In this project, or in any. */
function hasRole(wanted: string[], project?: string): boolean {
  const { global = "", projects = {} } = me.value?.roles ?? {};
  const roles = project === undefined ? Object.values(projects) : [projects[project] ?? ""];
  return [global, ...roles].some((role) => wanted.includes(role));
}

export const isDeveloper = (project?: string): boolean => hasRole(["developer", "operator", "admin"], project);
/** The empty name stands for the whole cluster. */
export const isOperator = (project?: string): boolean => hasRole(["operator", "admin"], project);
export const isAdmin = (project: string): boolean => hasRole(["admin"], project);

export async function readMe(): Promise<void> {
  me.value = await request<Me>("whoami");
  refusal.value = undefined;
}

/** Uses the secret of a login link, if the address has one, and waits until the node has said who this is. */
export async function admit(): Promise<void> {
  let secret = /^#login=(.+)/.exec(location.hash)?.[1];
  let spent: Failure | undefined;
  if (secret) history.replaceState(null, "", "#/");
  for (;;) {
    try {
      if (secret) await login(secret);
      secret = undefined;
      await readMe();
      setWaitsForPress(false);
      if (me.value?.recent_until_unix_ms) await findProvider();
      return;
    } catch (error) {
      const failure = Failure.of(error);
      if (failure.passing) {
        startFailure.value = failure;
        await sleep(2000);
      } else if (secret) {
        // This browser may be admitted all the same, by an earlier use of the link.
        [spent, secret, refusal.value] = [failure, undefined, undefined];
      } else {
        // Until it is known which way in to show.
        refusal.value = undefined;
        await findProvider();
        refusal.value = spent ?? failure;
        if (!spent) signInAtOnce();
        return;
      }
    }
  }
}
