import { useRef, useState } from "preact/hooks";
import type { Question } from "../api/types";
import { number, revealed } from "../format";
import { outcome, QuestionCard } from "../parts/QuestionCard";
import { Age, Empty, Heading, Loading, Problem } from "../parts/small";
import { grouped } from "../state/groups";
import { isDeveloper } from "../state/me";
import { useQuery } from "../state/query";
import { openQuestions, questions, questionsFailure } from "../state/questions";
import { route } from "../state/route";

const STEP = 50;

export function Inbox() {
  return (
    <div class="view reading">
      {isDeveloper() ? (
        <Questions />
      ) : (
        <>
          <Heading title="Inbox" />
          <Empty icon="inbox" title="Questions are for developers">
            <p>Your role lets you look, but not read or answer what agents ask.</p>
          </Empty>
        </>
      )}
    </div>
  );
}

function Questions() {
  // A card stays where it is until the person clears it, and new ones come last: nothing slides under a finger.
  const cards = useRef(new Map<string, Question>()).current;
  const [limit, setLimit] = useState(STEP);
  const [, redraw] = useState({});
  const linked = route.value.path[1];
  const open = new Set(openQuestions.value.map((question) => question.id));
  const first = openQuestions.value.filter((question) => question.id === linked && cards.size === 0);
  for (const question of [...first, ...openQuestions.value]) cards.set(question.id, question);
  const done = [...cards.keys()].filter((id) => !open.has(id));
  const lately = useQuery("ListQuestions", { all: true }, { topics: ["question"] }).data?.questions ?? [];
  const earlier = lately
    .filter((question) => question.state !== "open" && !cards.has(question.id))
    .slice(-20)
    .reverse();
  // Such as one that shows a dialog of its own, or runs on a host of an older version.
  const asking = new Set([...cards.values(), ...(questions.value ?? [])].map((question) => question.session));
  const others = grouped.value.waiting.filter((row) => !asking.has(row.id)).slice(0, STEP);
  return (
    <>
      <Heading title="Inbox">
        {done.length > 0 && (
          <button onClick={() => (done.forEach((id) => cards.delete(id)), redraw({}))}>Clear answered</button>
        )}
      </Heading>
      <Problem failure={questionsFailure.value} />
      {!questions.value && !questionsFailure.value && <Loading />}
      {questions.value && !questionsFailure.value && cards.size + others.length === 0 && (
        <Empty icon="check" title="Nobody waits for you">
          <p>When an agent needs a permission, has a question or proposes a plan, it appears here at once.</p>
        </Empty>
      )}
      {[...cards.values()].slice(0, limit).map((question) => (
        <QuestionCard key={question.id} question={question} gone={!open.has(question.id)} />
      ))}
      {cards.size > limit && (
        <button onClick={() => setLimit(limit + STEP)}>Show more ({number(cards.size - limit)} left)</button>
      )}
      {others.map((row) => (
        <p key={row.id} class="note waiting">
          <a href={`#/sessions/${row.id}/terminal`}>{row.name}</a> waits in its terminal: <bdi>{row.detail}</bdi>
        </p>
      ))}
      {earlier.length > 0 && (
        <section>
          <h2>Earlier</h2>
          <ul class="card earlier">
            {earlier.map((question) => (
              <li key={question.id}>
                <div class="line">
                  <a href={`#/sessions/${question.session}`}>{question.session_name}</a>{" "}
                  <code>{revealed(question.text.slice(0, 200))}</code>
                </div>
                <div class="quiet">
                  {revealed(outcome(question))}{" "}
                  <Age at={question.answered_at_unix_ms || question.asked_at_unix_ms} ago />
                </div>
              </li>
            ))}
          </ul>
        </section>
      )}
    </>
  );
}
