// What is left to do between an installation and its first session.

import type { ComponentChildren } from "preact";
import type { CodingAgent, Host } from "../api/types";
import { count } from "../format";
import { Icon } from "../parts/Icon";
import { Loaded } from "../parts/small";
import { useQuery } from "../state/query";
import "../style/first-steps.css";

function isInstalled({ command: [program] }: CodingAgent, hosts: Host[]): boolean {
  return hosts.some(({ features }) => features.some((feature) => feature.split(/[=@ ]/)[0] === `program:${program}`));
}

export function FirstSteps() {
  const hosts = useQuery("ListHosts", {}, { topics: ["host"], every: 5000 });
  const agents = useQuery("ListCodingAgents", {}).data?.agents ?? [];
  const secrets = useQuery("ListSecrets", {}).data?.secrets ?? [];
  return (
    <Loaded query={hosts}>
      {({ hosts }) => {
        const ready = hosts.filter(({ state }) => state === "HOST_STATE_READY");
        const installed = agents.filter((agent) => isInstalled(agent, ready));
        const logins = agents.flatMap(({ logins }) => logins);
        const key = secrets.find(({ name }) => logins.some((login) => name.startsWith(login)));
        const next = ready.length === 0 ? 1 : installed.length === 0 ? 2 : 3;
        return (
          <section class="card padded first-steps">
            <h2>No tasks yet</h2>
            <p class="quiet">
              A task is a coding agent at work on one of your hosts. It goes on when you close this page, and calls you
              when it has a question.
            </p>
            <ol>
              <Step number={1} next={next} title="Add a host">
                {ready.length > 0 ? (
                  <p>{count(ready.length, "host")} can run tasks.</p>
                ) : hosts.length > 0 ? (
                  <p>
                    None of your <a href="#/hosts">hosts</a> is ready. <code>stratavore doctor</code> says why.
                  </p>
                ) : (
                  <p>
                    For a machine that you reach with ssh, run <code>stratavore hosts add MACHINE</code>. It appears
                    here when it has joined.
                  </p>
                )}
              </Step>
              <Step number={2} next={next} title="Install a coding agent on it">
                {installed.length > 0 ? (
                  <p>Your hosts have {installed.map(({ label }) => label).join(", ")}.</p>
                ) : (
                  <p>
                    For Claude Code, run <code>npm install -g @anthropic-ai/claude-code</code> there. Codex and OpenCode
                    work too, and a shell needs none of them.
                  </p>
                )}
              </Step>
              <Step number={3} next={next} title="Give it something to do">
                <p>
                  {key
                    ? `Your ${key.name} is stored. The form asks for a repository and a task.`
                    : "The form asks for a repository, your API key and a task."}{" "}
                  You then read the changes here, and comment on their lines.
                </p>
                <a class={`button ${next === 3 ? "primary" : ""}`} href="#/new">
                  <Icon name="plus" />
                  New task
                </a>
              </Step>
            </ol>
          </section>
        );
      }}
    </Loaded>
  );
}

function Step({
  number,
  next,
  title,
  children,
}: {
  number: number;
  next: number;
  title: string;
  children: ComponentChildren;
}) {
  return (
    <li
      class={number < next ? "good" : number === next ? "working" : "resting"}
      aria-current={number === next ? "step" : undefined}
    >
      {number < next ? (
        <span role="img" aria-label="Done">
          <Icon name="check" />
        </span>
      ) : (
        <span aria-hidden="true">{number}</span>
      )}
      <div>
        <h3>{title}</h3>
        {children}
      </div>
    </li>
  );
}
