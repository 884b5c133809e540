import type { ComponentChildren } from "preact";
import { useState } from "preact/hooks";
import { now } from "../../state/live";
import { me } from "../../state/me";
import { signInAddress } from "../../state/signOn";

/** Time enough to fill in a form. */
const MARGIN_MS = 5 * 60_000;

/** Decided once, so that a form does not vanish while it is filled in. */
export const useIsRecent = (): boolean =>
  useState(() => now.peek() + MARGIN_MS < (me.peek()?.recent_until_unix_ms ?? Infinity))[0];

/** Asks for a new sign-in first, so that nothing typed is lost on the way to the provider. */
export function RecentSignIn({ children }: { children: ComponentChildren }) {
  return useIsRecent() ? <>{children}</> : <SignInAgain />;
}

export function SignInAgain() {
  return (
    <div class="card padded form">
      <p>This gives access that outlasts this browser, so the provider must say again who you are.</p>
      <div class="buttons">
        <a class="button primary" href={signInAddress()}>
          Sign in again
        </a>
      </div>
    </div>
  );
}
