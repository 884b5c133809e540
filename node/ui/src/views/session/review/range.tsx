// Which of a session's changes the review shows. After a person's own review, it begins with what they have not read.

import { useState } from "preact/hooks";
import type { Item } from "../../../state/live";
import { parameter, setParameter } from "../../../state/route";
import { Options } from "../../start/Field";
import { reviewedTurnOf } from "./comments";
import type { Range } from "./files";

const TURNS_MAX = 2000;

export function useRange(row: Item) {
  // A review from a colleague, a forge or another browser is offered, but is not the default.
  const [ofAnybody, setOfAnybody] = useState<number | undefined>(undefined);
  const own = reviewedTurnOf(row.id).read() ?? undefined;
  const reviewed = own ?? ofAnybody;
  const asked = parameter("turn") || (own && row.turns > own && !parameter("rewound") ? "review" : "all");
  const choice = asked === "review" && reviewed === undefined ? "all" : asked;
  const range: Range = {
    session: row.id,
    turn: Math.max(0, Number.parseInt(choice) || 0),
    since_turn: choice === "review" ? reviewed : undefined,
  };
  return { range, choice, reviewed, learn: (turn?: number) => setOfAnybody((known) => turn ?? known) };
}

export function TurnChoice({ row, choice, reviewed }: { row: Item; choice: string; reviewed?: number }) {
  const isRunning = ["working", "waiting", "throttled"].includes(row.state) && row.checks !== "running";
  const turns = Array.from({ length: Math.min(row.turns, TURNS_MAX) }, (_, at) => row.turns - at);
  return (
    <select
      aria-label="Changes of"
      value={choice}
      onChange={(event) => setParameter("turn", event.currentTarget.value)}
    >
      <Options choices={{ ...(reviewed !== undefined && { review: "Since review" }), all: "All turns" }} />
      {isRunning && <option value={row.turns + 1}>Turn {row.turns + 1}, so far</option>}
      {turns.map((turn) => (
        <option key={turn} value={turn}>
          Turn {turn}
        </option>
      ))}
    </select>
  );
}
