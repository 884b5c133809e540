// The open warnings about a session's whole change, and the button that dismisses them.

import { change } from "../../api/http";
import type { Session } from "../../api/types";
import { revealed, sentence } from "../../format";
import { Problem, Prose } from "../../parts/small";
import { useAction } from "../../state/query";

export function Warnings({ session }: { session?: Session }) {
  const action = useAction();
  const warnings = session?.change?.warnings ?? [];
  if (!session || warnings.length === 0) return null;
  const dismiss = () => change("AcceptTask", { session: session.id, warnings: warnings.map(({ id }) => id) });
  return (
    <div class="outcome" tabIndex={0} role="group" aria-label="Its warnings">
      {warnings.map(({ id, text }) => (
        <p key={id} class="note waiting">
          <bdi>
            <Prose text={sentence(revealed(text))} />
          </bdi>
        </p>
      ))}
      <Problem failure={action.failure} />
      <p class="marks">
        <button aria-disabled={action.busy} onClick={() => action.run(dismiss)}>
          {warnings.length === 1 ? "Dismiss the warning" : "Dismiss the warnings"}
        </button>
      </p>
    </div>
  );
}
