import { useLayoutEffect, useRef, useState } from "preact/hooks";
import { change } from "../api/http";
import type { Question } from "../api/types";
import { person, revealed, sentence } from "../format";
import { rows } from "../state/live";
import { useAction, useQuery } from "../state/query";
import { refreshQuestions } from "../state/questions";
import { lazy } from "./lazy";
import { Age, Problem } from "./small";
import { useSteady } from "./steady";

const Reach = lazy(() => import("./Destination").then((module) => module.Reach));

const isForNetwork = ({ tool }: Question): boolean => tool === "the network";

const TOOL_CHOICES: Record<string, string> = { allow: "Allow", always: "Always allow", deny: "Deny" };
const DONE: Record<string, string> = { allow: "Allowed", always: "Always allowed", deny: "Denied" };
const NETWORK_DONE: typeof DONE = { ...DONE, allow: "Put on its list", always: "Put on the project's list" };
const THROUGH: Record<string, string> = {
  terminal: "in the terminal",
  cli: "on the command line",
  web: "on the page",
  message: "from a message",
  policy: "with a rule",
  mcp: "through MCP",
  acp: "in an editor",
};

export function outcome(question: Question): string {
  if (question.state === "closed")
    return sentence(`closed without an answer: ${question.closed_because.replaceAll("_", " ")}`);
  const words = [question.kind === "options" && question.choice, question.answer_text].filter(Boolean).join(": ");
  const done = isForNetwork(question) ? NETWORK_DONE : DONE;
  const verb = (question.kind !== "options" && done[question.choice]) || "Answered";
  const by = question.answered_by && `by ${person(question.answered_by)}`;
  return [verb, by, THROUGH[question.answered_through]].filter(Boolean).join(" ") + (words ? `: ${words}` : ".");
}

function wish({ kind, tool }: Question): string {
  if (kind === "terminal") return "waits in its terminal";
  return kind === "options" ? "asks" : kind === "plan" ? "proposes a plan" : `wants to use ${tool || "a tool"}`;
}

/** `gone`: it is no longer open. The card keeps its height then, so that nothing below it moves. */
export function QuestionCard({ question, gone }: { question: Question; gone: boolean }) {
  const [own, setOwn] = useState<Question | undefined>(undefined);
  const [text, setText] = useState("");
  const action = useAction();
  const steady = useSteady<HTMLDivElement>();
  const whole = useQuery("GetQuestion", question.truncated ? { question: question.id } : undefined);
  const ended = useQuery("GetQuestion", gone && !own ? { question: question.id } : undefined);
  const fullText = whole.data?.problem ? undefined : whole.data?.full_text;
  const result = own ?? ended.data?.question ?? question;
  const isOpen = !gone && result.state === "open";
  // Nobody can allow what they could not read.
  const isCut = question.truncated && !fullText;

  const height = useRef(0);
  useLayoutEffect(() => {
    if (isOpen) height.current = steady.ref.current!.offsetHeight;
  });

  const answer = (reply: { choice?: string; text?: string }) => {
    if (!steady.isReady()) return;
    action.run(async () => {
      try {
        setOwn((await change("AnswerQuestion", { question: question.id, through: "web", ...reply })).question);
      } finally {
        refreshQuestions();
      }
    });
  };
  const isTool = question.kind !== "options";
  const row = rows.value.get(question.session);
  const [label, hint] = isTool
    ? ["Deny, and say why", "Or deny, and say why"]
    : row?.held_by
      ? ["New limit in dollars", "Or a new total limit in dollars"]
      : ["Your own answer", "Or write your own answer"];
  const blocked = !steady.ready || action.busy;
  return (
    <article
      class={`card question ${isOpen ? "open" : ""}`}
      aria-label={`${question.session_name} ${wish(question)}`}
      data-question={question.id}
    >
      <header>
        <h2>
          <a href={`#/sessions/${question.session}`}>{question.session_name}</a> <bdi>{wish(question)}</bdi>
        </h2>
        <span class="quiet">
          {question.project} · <Age at={question.asked_at_unix_ms} ago />
        </span>
      </header>
      {row?.task_title && <bdi class="line quiet">{row.task_title}</bdi>}
      <pre class={question.kind === "tool" ? "code" : "words"}>{revealed(fullText || question.text)}</pre>
      {isCut && (whole.data || whole.failure) && (
        <p class="note waiting">
          This is only the beginning: {whole.data?.problem || whole.failure?.message}.{" "}
          <button class="link" onClick={whole.refresh}>
            Try again
          </button>
        </p>
      )}
      <div class="answers" ref={steady.ref} style={{ minHeight: isOpen ? undefined : `${height.current}px` }}>
        {isOpen ? (
          <>
            {question.choices.map((choice, at) => (
              <button
                key={at}
                class={isTool && choice === "allow" ? "primary" : ""}
                aria-disabled={blocked}
                disabled={isCut && isTool && choice !== "deny"}
                onClick={() => answer({ choice })}
              >
                {(isTool && TOOL_CHOICES[choice]) || revealed(choice)}
              </button>
            ))}
            {question.kind === "terminal" && (
              <a class="button" href={`#/sessions/${question.session}/terminal`}>
                Answer in the terminal
              </a>
            )}
            {question.takes_text && (
              <form onSubmit={(event) => (event.preventDefault(), text.trim() && answer({ text }))}>
                <input
                  aria-label={label}
                  placeholder={hint}
                  value={text}
                  onInput={(event) => setText(event.currentTarget.value)}
                />
                <button aria-disabled={blocked} disabled={!text.trim()}>
                  Send
                </button>
              </form>
            )}
          </>
        ) : (
          <p role="status">{result.state === "open" ? "It is no longer open." : revealed(outcome(result))}</p>
        )}
      </div>
      {isForNetwork(question) && ["allow", "always"].includes(result.choice) && (
        <Reach session={question.session} destination={question.text.split("\n", 1)[0]!} />
      )}
      <Problem failure={action.failure} />
    </article>
  );
}
