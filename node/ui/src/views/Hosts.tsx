import { useMemo, useState } from "preact/hooks";
import type { Host, ReadInfo } from "../api/types";
import { count, moment, number, revealed, sentence } from "../format";
import { Paged } from "../parts/Paged";
import { Badge, Empty, Filter, Heading, Loaded, Meter, Prose, Section } from "../parts/small";
import { labelOf, reasonOf, toneOf } from "../parts/Status";
import { counted, kindOf } from "../state/groups";
import type { Item } from "../state/live";
import { useQuery } from "../state/query";
import { parameter } from "../state/route";
import { HostActions } from "./farm/host";
import { Pools } from "./Pools";

const STEP = 48;
const RUNNERS_MAX = 24;

const isReady = (host: Host) => host.state === "HOST_STATE_READY";
const tagsOf = (host: Host) => [
  ...Object.entries(host.labels).map(([key, value]) => `${key}=${value}`),
  ...host.taints.map((taint) => `taint ${taint}`),
];

export function Hosts() {
  const query = useQuery("ListHosts", {}, { topics: ["host", "runner"], every: 15_000 });
  const [limit, setLimit] = useState(STEP);
  const byHost = useMemo(() => {
    const byHost = new Map<string, Item[]>();
    for (const row of counted.value) {
      if (row.live) (byHost.get(row.host) ?? byHost.set(row.host, []).get(row.host)!).push(row);
    }
    return byHost;
  }, [counted.value]);
  const filter = parameter("q").trim().toLowerCase();
  const hosts = useMemo(
    () =>
      (query.data?.hosts ?? [])
        .filter((host) => [host.name, ...tagsOf(host)].join(" ").toLowerCase().includes(filter))
        .sort((a, b) => Number(isReady(a)) - Number(isReady(b)) || byName(a.name, b.name)),
    [query.data, filter],
  );
  return (
    <div class="view">
      <Heading title="Hosts">
        <Filter label="Filter hosts" />
      </Heading>
      <Loaded query={query}>
        {(all) =>
          all.hosts.length === 0 ? (
            <Empty icon="hosts" title="No hosts yet">
              <p>
                Hosts are the machines on which sessions run. <code>stratavore token create --role host</code> prints
                the line that lets one join.
              </p>
            </Empty>
          ) : hosts.length === 0 ? (
            <Empty icon="search" title="Nothing matches" />
          ) : (
            <div class="grid">
              {hosts.slice(0, limit).map((host) => (
                <HostCard key={host.id} host={host} info={all.info} runners={byHost.get(host.name) ?? []} />
              ))}
            </div>
          )
        }
      </Loaded>
      {hosts.length > limit && (
        <button onClick={() => setLimit(limit + STEP)}>Show more ({number(hosts.length - limit)} left)</button>
      )}
      <Interrupted />
      <Pools />
    </div>
  );
}

/** What has become of the work on hosts that are drained or do not answer. */
function Interrupted() {
  const tasks = counted.value.filter((row) => ["drain", "host_lost", "recovering"].includes(kindOf(row)));
  if (tasks.length === 0) return null;
  return (
    <Section title="Interrupted work" total={tasks.length}>
      <Paged items={tasks} first={RUNNERS_MAX}>
        {(shown) =>
          shown.map((row) => (
            <p key={row.id} class={`note ${toneOf(row)}`}>
              <a href={`#/sessions/${row.id}`}>{row.name}</a>
              {row.host && ` on ${row.host}`}: <Prose text={sentence(revealed(reasonOf(row) || labelOf(row)))} />
            </p>
          ))
        }
      </Paged>
    </Section>
  );
}

const byName = new Intl.Collator("en", { numeric: true }).compare;

function HostCard({ host, info, runners }: { host: Host; info?: ReadInfo; runners: Item[] }) {
  const state = host.state.replace("HOST_STATE_", "").toLowerCase();
  const size = [
    host.cpu_milli && count(host.cpu_milli / 1000, "core"),
    host.memory_bytes && `${(host.memory_bytes / 2 ** 30).toFixed(1)} GiB`,
  ];
  return (
    <section class="card padded host">
      <header>
        <h2>{host.name}</h2>
        {(host.draining || host.cordoned) && (
          <Badge tone="queued">{host.draining ? (host.runners > 0 ? "draining" : "drained") : "cordoned"}</Badge>
        )}
        {host.memory_pressure && <Badge tone="waiting">short of memory</Badge>}
        <Badge tone={isReady(host) ? "good" : state === "joined" ? "resting" : "failed"}>{state}</Badge>
      </header>
      {host.state === "HOST_STATE_UNREACHABLE" && (
        <p>It has been unreachable since {moment(host.state_since_unix_ms)}.</p>
      )}
      <Meter used={host.slots_used} of={host.slots} label={`Slots in use on ${host.name}`} />
      <p class="quiet">
        {[`${number(host.slots_used)} of ${count(host.slots, "slot")}`, ...size, ...tagsOf(host)]
          .filter(Boolean)
          .join(" · ")}
      </p>
      <div class="chips">
        {runners.slice(0, RUNNERS_MAX).map((row) => (
          <a key={row.id} class={`badge ${toneOf(row)}`} href={`#/sessions/${row.id}`} title={labelOf(row)}>
            {row.name}
            <span class="unseen">, {labelOf(row)}</span>
          </a>
        ))}
        {runners.length > RUNNERS_MAX && (
          <a href={`#/sessions?q=${encodeURIComponent(`host:${host.name}`)}&live=1`}>
            See all {number(runners.length)}
          </a>
        )}
        {runners.length === 0 && (
          <span class="quiet">
            {host.slots_used > 0 ? "Checks, previews or other projects use these slots." : "Nothing runs here."}
          </span>
        )}
      </div>
      <HostActions host={host} info={info} />
    </section>
  );
}
