// The open questions of all sessions.

import { computed, effect, signal } from "@preact/signals";
import { call, Failure, refusal } from "../api/http";
import type { Question } from "../api/types";
import { topic } from "./live";
import { isDeveloper } from "./me";
import { refresher } from "./refresher";

/** Oldest first; absent until the first answer. */
export const questions = signal<Question[] | undefined>(undefined);
/** How many more there are than one answer holds. */
export const unlistedQuestions = signal(0);
export const questionsFailure = signal<Failure | undefined>(undefined);
export const openQuestions = computed(() => (questions.value ?? []).filter((question) => question.state === "open"));

/** The ids of the sessions that have an open question. */
export const asking = computed(() => new Set(openQuestions.value.map(({ session }) => session)));

export const refreshQuestions = refresher(async () => {
  if (refusal.peek()) return;
  try {
    const answer = await call("ListQuestions", {});
    questions.value = answer.questions;
    unlistedQuestions.value = answer.more;
    questionsFailure.value = undefined;
  } catch (error) {
    questionsFailure.value = Failure.of(error);
  }
}, 30);

export function followQuestions(): void {
  effect(() => {
    for (const name of ["all", "question", "session"]) void topic(name).value;
    if (isDeveloper()) refreshQuestions();
  });
  // Not every way in which a question ends has an event.
  setInterval(() => (questions.value?.length || questionsFailure.value) && refreshQuestions(), 5000);
}
