import { useRef, useState } from "preact/hooks";
import type { Question } from "../../api/types";
import { count, revealed } from "../../format";
import { Paged } from "../../parts/Paged";
import { outcome, QuestionCard } from "../../parts/QuestionCard";
import { Age, Section } from "../../parts/small";
import { summaryOf } from "../../parts/Status";
import { kindOf } from "../../state/groups";
import { inbox, isInScope } from "../../state/inbox";
import { useQuery } from "../../state/query";
import { openQuestions, unlistedQuestions } from "../../state/questions";
import { route } from "../../state/route";

const FIRST = 50;
const EARLIER_MAX = 20;

interface Cards {
  all: Question[];
  answered: Set<string>;
  clearAnswered(): void;
}

/** A card stays where it is until the person clears it, and new ones come last: nothing slides under a finger. */
export function useCards(): Cards {
  const cards = useRef(new Map<string, Question>()).current;
  const [, redraw] = useState({});
  const linked = openQuestions.value.filter(({ id }) => id === route.value.path[1]);
  for (const question of [...linked, ...inbox.value.questions]) cards.set(question.id, question);
  const all = [...cards.values()];
  const answered = new Set(cards.keys());
  for (const { id } of openQuestions.value) answered.delete(id);
  return { all, answered, clearAnswered: () => (answered.forEach((id) => cards.delete(id)), redraw({})) };
}

export function Questions({ cards: { all, answered, clearAnswered } }: { cards: Cards }) {
  const { waiting } = inbox.value;
  if (all.length + waiting.length + unlistedQuestions.value === 0) return null;
  const clear = answered.size > 0 && (
    <button class="small" onClick={clearAnswered}>
      Clear answered
    </button>
  );
  return (
    <Section title="Questions" total={all.length - answered.size + waiting.length} action={clear}>
      <Paged items={all} first={FIRST}>
        {(shown) => shown.map((it) => <QuestionCard key={it.id} question={it} gone={answered.has(it.id)} />)}
      </Paged>
      <Paged items={waiting} first={FIRST}>
        {(shown) =>
          shown.map((row) => {
            const isInTerminal = kindOf(row) === "terminal_dialog";
            return (
              <p key={row.id} class="note waiting">
                <a href={`#/sessions/${row.id}${isInTerminal ? "/terminal" : ""}`}>{row.name}</a> waits
                {isInTerminal && " in its terminal"}: <bdi>{revealed(summaryOf(row))}</bdi>
              </p>
            );
          })
        }
      </Paged>
      {unlistedQuestions.value > 0 && (
        <p class="note waiting">
          The farm has {count(unlistedQuestions.value, "newer question")}, for which answering older ones makes room.
        </p>
      )}
    </Section>
  );
}

export function EarlierQuestions({ cards }: { cards: Cards }) {
  const lately = useQuery("ListQuestions", { all: true }, { topics: ["question"] }).data?.questions ?? [];
  const earlier = lately
    .filter((it) => it.state !== "open" && !cards.answered.has(it.id) && isInScope(it.started_by, it.project))
    .slice(-EARLIER_MAX)
    .reverse();
  if (earlier.length === 0) return null;
  return (
    <details class="aside">
      <summary>Earlier questions</summary>
      <ul class="card earlier">
        {earlier.map((question) => (
          <li key={question.id}>
            <div class="line">
              <a href={`#/sessions/${question.session}`}>{question.session_name}</a>{" "}
              <code>{revealed(question.text.slice(0, 200))}</code>
            </div>
            <div class="quiet">
              {revealed(outcome(question))} <Age at={question.answered_at_unix_ms || question.asked_at_unix_ms} ago />
            </div>
          </li>
        ))}
      </ul>
    </details>
  );
}
