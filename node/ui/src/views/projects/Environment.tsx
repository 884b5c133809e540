// What a project's sessions run in, and the results of its setup that hosts keep warm.

import { change, Failure } from "../../api/http";
import type { Environment as Warm, ListEnvironmentsResponse, Project } from "../../api/types";
import { bytes, count, joinCommand, person, revealed, sentence, span } from "../../format";
import { Paged } from "../../parts/Paged";
import { Age, Badge, Loaded, NeedsDeveloper, Problem, Prose, Section } from "../../parts/small";
import { isDeveloper } from "../../state/me";
import { useQuery } from "../../state/query";
import { Remove } from "../settings/Remove";
import { ISOLATIONS, levelOf } from "../start/isolation";

const NAMES_MAX = 5;

export function Environment({ project }: { project: Project }) {
  const request = isDeveloper(project.name) ? { project: project.name } : undefined;
  // Seldom, because the node asks every host.
  const query = useQuery("ListEnvironments", request, { every: 60_000 });
  const usual = useQuery("ResolveLaunch", request, { topics: ["project", "host"] });
  const newest = query.data?.environments.toSorted((a, b) => b.created_at_unix_ms - a.created_at_unix_ms)[0];
  const keepWarm = project.repository?.keep_warm;
  const least = levelOf(project.isolation);
  const facts = {
    "A new task": usual.data && (
      <>
        <code>{revealed(joinCommand(usual.data.command))}</code> in{" "}
        {ISOLATIONS[levelOf(usual.data.isolation)]?.toLowerCase()}
      </>
    ),
    "Least isolation": least === "PROCESS" ? "None is required" : ISOLATIONS[least],
    Image: project.sandbox?.image ? <code>{project.sandbox.image}</code> : "The project sets none",
    Setup: newest?.setup ? (
      <>
        <span class="words">
          <code>{revealed(newest.setup)}</code>
        </span>{" "}
        <span class="quiet">as last built</span>
      </>
    ) : (
      <Prose text="Not known here. See `workspace.setup` in `.stratavore.yaml`." />
    ),
    "Kept warm": keepWarm ? `On ${count(keepWarm, "host")}, ahead of sessions` : "Where a session has built it",
  };
  return (
    <Section title="Environment">
      <dl class="card padded facts">
        {Object.entries(facts).map(
          ([name, value]) =>
            value && (
              <div key={name}>
                <dt class="quiet">{name}</dt>
                <dd>{value}</dd>
              </div>
            ),
        )}
      </dl>
      <Problem failure={usual.failure} />
      {usual.data?.obstacles.map(({ what, next }) => (
        <p class="note waiting">
          <Prose text={`${sentence(what)} Next: ${next}`} />
        </p>
      ))}
      {request ? (
        <Loaded query={query}>{(answer) => <WarmList {...answer} onChange={query.refresh} />}</Loaded>
      ) : (
        <NeedsDeveloper what="Warm environments" />
      )}
    </Section>
  );
}

function WarmList({
  environments,
  silent_hosts: silent,
  problems,
  onChange,
}: ListEnvironmentsResponse & { onChange(): void }) {
  return (
    <>
      {problems.map(({ host, problem }) => (
        <p key={host} class="note failed">
          {host} could not build it: <Prose text={revealed(problem)} />
        </p>
      ))}
      {silent.length > 0 && (
        <p class="note waiting">
          The environments of {count(silent.length, "host")} are not known, for lack of an answer:{" "}
          {silent.slice(0, NAMES_MAX).join(", ")}
          {silent.length > NAMES_MAX ? " and others." : "."}
        </p>
      )}
      {environments.length + silent.length === 0 && <p class="quiet">No host has a warm environment.</p>}
      {environments.length > 0 && (
        <Paged items={environments} first={5}>
          {(shown) => (
            <ul class="card entries" aria-label="Warm environments">
              {shown.map((it) => (
                <Entry key={`${it.host} ${it.id}`} warm={it} onChange={onChange} />
              ))}
            </ul>
          )}
        </Paged>
      )}
    </>
  );
}

function Entry({ warm, onChange }: { warm: Warm; onChange(): void }) {
  const { id, host } = warm;
  const facts = [
    `For ${person(warm.person) || "everybody"}`,
    warm.image,
    bytes(warm.bytes),
    `built in ${span(Math.max(1000, warm.build_ms))}`,
    count(warm.sessions, "session"),
  ];
  const clear = async () => {
    const { silent_hosts } = await change("ClearEnvironments", { id, host });
    if (silent_hosts.length > 0) throw new Failure(`${host} has not answered`, "try again when it is ready");
    onChange();
  };
  return (
    <li>
      <div>
        <p class="chips">
          <span class="name">{host}</span>
          <Badge tone={warm.cleared ? "resting" : "good"}>{warm.cleared ? "cleared" : "warm"}</Badge>
        </p>
        <p class="quiet about">
          {facts.filter(Boolean).join(" · ")} · used <Age at={warm.used_at_unix_ms} ago />
        </p>
      </div>
      {!warm.cleared && (
        <Remove
          what={`the environment on ${host}`}
          effect="The next session there runs the setup again. Sessions that use it keep it."
          remove={clear}
        />
      )}
    </li>
  );
}
