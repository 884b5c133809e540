// What a project's sandboxes may reach.

import { useState } from "preact/hooks";
import { change, type Sparse } from "../../api/http";
import type { Project, SandboxChange } from "../../api/types";
import { Problem, Section } from "../../parts/small";
import { isOperator } from "../../state/me";
import { useAction } from "../../state/query";
import { Remove } from "../settings/Remove";
import { VERBATIM } from "../start/Field";
import { isSandboxed, levelOf } from "../start/isolation";

const NETWORKS: Record<string, string> = {
  listed: "A sandbox reaches the model and what is listed here. Any other destination becomes a question.",
  open: "The network is open: a sandbox reaches every public destination without a question, listed or not.",
  none: "The network is off: a sandbox reaches only the model, whatever is listed here.",
};

export function Destinations({ project, onChange }: { project: Project; onChange(): void }) {
  const { network = "", allowed = [] } = project.sandbox ?? {};
  const mayChange = isOperator(project.name);
  const [text, setText] = useState("");
  const action = useAction();
  const update = (sandbox: Sparse<SandboxChange>) =>
    change("UpdateProject", { project: project.name, sandbox }).then(onChange);
  const allow = async () => {
    await update({ allow: text.split(/[\s,]+/).filter(Boolean) });
    setText("");
  };
  return (
    <Section title="Allowed destinations">
      <div class="card padded">
        <p class={network === "listed" ? undefined : "note waiting"}>
          {NETWORKS[network] ?? "The node has not said what a sandbox may reach."}{" "}
          {!isSandboxed(levelOf(project.isolation)) && "A session without a sandbox reaches all that its host does."}
        </p>
        {project.sandbox && allowed.length === 0 && <p class="quiet">The list is empty.</p>}
        <ul class="chips destinations">
          {allowed.map((entry) => (
            <li key={entry}>
              <code>{entry}</code>
              {mayChange && (
                <Remove
                  isIcon
                  what={entry}
                  effect="It leaves the list of all sessions of this project."
                  remove={() => update({ disallow: [entry] })}
                />
              )}
            </li>
          ))}
        </ul>
        {allowed.includes("@detected") && (
          <p class="quiet">@detected stands for the public package registries that the repository uses.</p>
        )}
        {mayChange && (
          <form class="allow" onSubmit={(event) => (event.preventDefault(), action.run(allow))}>
            <input
              required
              aria-label="Destination"
              placeholder="docs.rs, @github"
              {...VERBATIM}
              value={text}
              onInput={(event) => setText(event.currentTarget.value)}
            />
            <button aria-disabled={action.busy}>Allow</button>
          </form>
        )}
        <Problem failure={action.failure} />
        <p class="quiet">
          {mayChange
            ? "A destination that accepts uploads is a way out for your code."
            : "An operator can change the list."}{" "}
          One with a private address also needs the hosts' setting <code>agent.egress_private</code>.
        </p>
      </div>
    </Section>
  );
}
