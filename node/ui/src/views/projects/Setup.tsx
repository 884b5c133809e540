// The project's setup: which file its tasks use, and the task that proves one.

import { change } from "../../api/http";
import type { ProjectSetup } from "../../api/types";
import { dollars, revealed, sentence } from "../../format";
import { Loaded, NeedsDeveloper, Problem, Prose, Section } from "../../parts/small";
import { isDeveloper } from "../../state/me";
import { useAction, useQuery } from "../../state/query";

const NEEDS_ATTENTION = ["failed", "outdated"];

export function Setup({ project }: { project: string }) {
  const request = isDeveloper(project) ? { project } : undefined;
  const query = useQuery("GetSetup", request, { topics: ["project", "task"], every: 5_000 });
  return (
    <Section title="Setup">
      {request ? (
        <Loaded query={query}>{(setup) => <Panel project={project} setup={setup} onChange={query.refresh} />}</Loaded>
      ) : (
        <NeedsDeveloper what="Setups" />
      )}
    </Section>
  );
}

function Panel({ project, setup, onChange }: { project: string; setup: ProjectSetup; onChange(): void }) {
  const { state, task } = setup;
  const stored = state === "committed" ? undefined : setup.stored;
  const action = useAction();
  return (
    <div class="card padded">
      <p class={NEEDS_ATTENTION.includes(state) ? "note waiting" : undefined}>
        <Prose text={revealed(setup.text)} />
      </p>
      {stored &&
        setup.notes.map((note) => (
          <p class="note waiting">
            <Prose text={sentence(revealed(note))} />
          </p>
        ))}
      {stored &&
        Object.entries({ ".stratavore.yaml": stored.text, ...stored.files }).map(([name, text]) => (
          <details key={name}>
            <summary>{revealed(name)}</summary>
            <pre class="setup-file">{revealed(text)}</pre>
          </details>
        ))}
      {task && (
        <p>
          <a href={`#/sessions/${task.id}${task.result?.succeeded ? "/changes" : ""}`}>Open {task.name}</a>
          {!task.live && task.result?.succeeded && <span class="quiet"> to download or publish its file.</span>}
        </p>
      )}
      {state !== "running" && (
        <p>
          <button
            type="button"
            aria-disabled={action.busy}
            onClick={() => action.run(() => change("StartSetup", { project }).then(onChange))}
          >
            {state === "none" ? "Set up now" : "Set up again"}
          </button>{" "}
          <span class="quiet">If it needs the model, it may cost up to {dollars(setup.cost_limit_micro_usd)}.</span>
        </p>
      )}
      <Problem failure={action.failure} />
    </div>
  );
}
