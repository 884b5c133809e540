// What would make a launch fail or wait, with the field for a missing key.

import { useState } from "preact/hooks";
import { change, Failure } from "../../api/http";
import type { Obstacle } from "../../api/types";
import { sentence } from "../../format";
import { Prose } from "../../parts/small";
import { Field, Tick, VERBATIM } from "./Field";

export function useObstacles(all: Obstacle[]) {
  // By the secret's name, so that one provider's key is never stored as another's.
  const [keys, setKeys] = useState<Record<string, string>>({});
  // By their words, so that consent to one obstacle does not cover the next.
  const [waived, setWaived] = useState<string[]>([]);
  const keyFor = ({ secret }: Obstacle) => secret && keys[secret]?.trim();
  const isWaived = ({ what }: Obstacle) => waived.includes(what);
  const open = all.filter((obstacle) => !keyFor(obstacle));
  return {
    all,
    open,
    keys,
    areWaived: open.every(isWaived),
    setKey: (name: string, value: string) => setKeys({ ...keys, [name]: value }),
    waive: (waives: boolean) => setWaived(waives ? open.map(({ what }) => what) : []),
    /** Stores the keys for these obstacles, unless another of them remains. */
    async overcome(fresh: Obstacle[]): Promise<void> {
      if (!fresh.every((obstacle) => keyFor(obstacle) || isWaived(obstacle)))
        throw new Failure(
          "nothing was started",
          "fix what is named below, or tick “Start anyway”",
          "FAILED_PRECONDITION",
        );
      for (const obstacle of fresh.filter(keyFor))
        await change("SetSecret", { name: obstacle.secret, value: keyFor(obstacle) });
    },
  };
}

export function Obstacles({ all, open, keys, areWaived, setKey, waive }: ReturnType<typeof useObstacles>) {
  if (all.length === 0) return null;
  return (
    <div class="note waiting section" role="group" aria-label="Obstacles" aria-live="polite">
      {all.map(({ kind, what, next, secret }) => (
        <div key={secret ?? what} class="section">
          <p>
            <strong>{sentence(what)}</strong> Next: {secret && "enter a key here, or "}
            <Prose text={next} />.
          </p>
          {kind === "OBSTACLE_KIND_ISOLATION" && <p>You can choose another isolation under “More options”.</p>}
          {secret && (
            <Field label="API key" hint={`Kept as your secret ${secret}, for all your sessions.`}>
              <input
                type="password"
                {...VERBATIM}
                value={keys[secret] ?? ""}
                onInput={(event) => setKey(secret, event.currentTarget.value)}
              />
            </Field>
          )}
        </div>
      ))}
      {open.length > 0 && (
        <Tick label="Start anyway, though it may wait or fail" checked={areWaived} onChange={waive} />
      )}
    </div>
  );
}
