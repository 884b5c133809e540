// The first view: questions, work that is ready for review, and failures.

import { count, number } from "../../format";
import { lazy } from "../../parts/lazy";
import { Empty, Heading, Loading, NewSession, Problem, Section } from "../../parts/small";
import { Counts } from "../../parts/Status";
import { byGroup, counted, isNewFarm, kindOf } from "../../state/groups";
import { inbox, setDismissed, setShowsEverybody, showsEverybody } from "../../state/inbox";
import { loaded, staleness, type Item } from "../../state/live";
import { isDeveloper } from "../../state/me";
import { inMergeOrder } from "../../state/merging";
import { questions, questionsFailure } from "../../state/questions";
import { NeedList } from "./NeedList";
import { EarlierQuestions, Questions, useCards } from "./Questions";

const FirstSteps = lazy(() => import("../FirstSteps").then((module) => module.FirstSteps));

export function Inbox() {
  if (!isDeveloper())
    return (
      <div class="view reading">
        <Heading title="Inbox" />
        <Empty icon="inbox" title="The inbox is for developers">
          <p>Your role lets you look, but not answer agents or review their work.</p>
          <a class="button" href="#/sessions">
            See the tasks
          </a>
        </Empty>
      </div>
    );
  return (
    <div class="view reading">
      <Heading title="Inbox">
        <select
          aria-label="Whose work"
          value={showsEverybody.value ? "all" : "mine"}
          onChange={(event) => setShowsEverybody(event.currentTarget.value === "all")}
        >
          <option value="mine">Mine</option>
          <option value="all">Everybody's</option>
        </select>
        <NewSession />
      </Heading>
      <Contents key={showsEverybody.value} />
    </div>
  );
}

function Contents() {
  const { waiting, current, aside, ofOthers } = inbox.value;
  const groups = byGroup(current);
  const wantsReply = (row: Item) => ["needs_answer", "plan"].includes(kindOf(row));
  const cards = useCards();
  const isEmpty = cards.all.length + waiting.length + current.length === 0;
  return (
    <>
      <Problem failure={questionsFailure.value} />
      <Needs title="Waiting for your reply" needs={groups.needs_you.filter(wantsReply)} />
      <Questions cards={cards} />
      <Needs title="Ready for review" needs={groups.review} />
      <Needs title="Pull requests to review" needs={inMergeOrder(groups.pull_request)} />
      <Needs title="Failed or stuck" needs={groups.needs_you.filter((row) => !wantsReply(row))} />
      {!loaded.value || !(questions.value || questionsFailure.value) ? (
        <Loading />
      ) : isNewFarm.value ? (
        <FirstSteps />
      ) : (
        isEmpty && !questionsFailure.value && <Calm />
      )}
      {ofOthers > 0 && (
        <p class="quiet">
          Other people have {count(ofOthers, "open item")}.{" "}
          <button class="link" onClick={() => setShowsEverybody(true)}>
            Show everybody's
          </button>
        </p>
      )}
      {aside.length > 0 && (
        <details class="aside">
          <summary>Dismissed, or older than a week ({number(aside.length)})</summary>
          <div class="section">
            <NeedList needs={aside} isAside />
          </div>
        </details>
      )}
      <EarlierQuestions cards={cards} />
    </>
  );
}

function Needs({ title, needs }: { title: string; needs: Item[] }) {
  if (needs.length === 0) return null;
  const dismissAll = needs.length > 1 && (
    <button class="small" onClick={() => setDismissed(needs, true)}>
      Dismiss all
    </button>
  );
  return (
    <Section title={title} total={needs.length} action={dismissAll}>
      <NeedList needs={needs} />
    </Section>
  );
}

function Calm() {
  const { working, queued } = byGroup(counted.value);
  if (staleness.value) return <Empty icon="queue" title="It is not known whether something needs you" />;
  return (
    <Empty icon="check" title="Nothing needs you">
      <p>Questions, work that is ready for review, and failures appear here at once.</p>
      {working.length + queued.length > 0 ? (
        <Counts groups={{ working, queued }} />
      ) : (
        <a href="#/sessions">See the tasks</a>
      )}
    </Empty>
  );
}
