// The pools, which order hosts when sessions wait and remove them when they are idle.

import type { Pool, PoolTrouble } from "../api/types";
import { count, moment, number, revealed, sentence, span } from "../format";
import { Paged } from "../parts/Paged";
import { Age, Badge, Loaded, Meter, Prose, Section } from "../parts/small";
import { now } from "../state/live";
import { useQuery } from "../state/query";

export function Pools() {
  const query = useQuery("ListPools", {}, { topics: ["pool", "host"], every: 15_000 });
  return (
    <Section title="Pools" total={query.data?.pools.length}>
      <Loaded query={query}>
        {({ pools }) =>
          pools.length === 0 ? (
            <p class="quiet">
              There is no pool. <code>stratavore pools set</code> makes one, which orders machines when sessions wait.
            </p>
          ) : (
            <div class="grid">
              {pools.map((pool) => (
                <PoolCard key={pool.name} pool={pool} />
              ))}
            </div>
          )
        }
      </Loaded>
    </Section>
  );
}

function PoolCard({ pool }: { pool: Pool }) {
  const { name, orders } = pool;
  const serving = orders.filter(({ state }) => state === "serving").length;
  const facts = [
    `${number(orders.length)} of at most ${count(pool.max, "machine")}`,
    pool.min > 0 && `keeps ${number(pool.min)}`,
    `${count(pool.slots, "slot")} each`,
    `removed when idle for ${span(pool.idle_ms)}`,
    ...Object.entries(pool.labels).map(([key, value]) => `${key}=${value}`),
  ];
  return (
    <div class="card padded pool">
      <header>
        <h2>{name}</h2>
        {pool.closing && <Badge tone="queued">closing</Badge>}
        {(pool.trouble || orders.some(({ trouble }) => trouble)) && <Badge tone="failed">failing</Badge>}
      </header>
      <Meter used={orders.length} of={pool.max || 1} label={`Machines of ${name}`} />
      <p class="quiet">{facts.filter(Boolean).join(" · ")}</p>
      <Trouble trouble={pool.trouble} />
      {serving > 0 && <a href={`#/hosts?q=${encodeURIComponent(`pool=${name}`)}`}>Show its {count(serving, "host")}</a>}
      <Paged items={orders.toSorted((a, b) => Number(a.state === "serving") - Number(b.state === "serving"))} first={4}>
        {(shown) =>
          shown.map((order) => (
            <div key={order.id} class="section">
              <p>
                <Badge tone={order.state === "serving" ? "good" : "queued"}>{order.state}</Badge>{" "}
                {order.host || order.id}{" "}
                <span class="quiet">
                  · <Age at={order.ordered_at_unix_ms} ago />
                  {order.detail && !order.trouble && ` · ${order.detail}`}
                </span>
              </p>
              <Trouble trouble={order.trouble} />
            </div>
          ))
        }
      </Paged>
    </div>
  );
}

function Trouble({ trouble }: { trouble?: PoolTrouble }) {
  if (!trouble) return null;
  return (
    <div class="note failed">
      <Prose text={sentence(revealed(trouble.problem))} />{" "}
      {trouble.failures > 1 && `It has failed ${number(trouble.failures)} times in a row. `}
      {trouble.retry_at_unix_ms > now.value && `It can try again at ${moment(trouble.retry_at_unix_ms)}.`}
      {trouble.output && (
        <details>
          <summary>What its command has printed</summary>
          <p class="words">
            <code>{revealed(trouble.output)}</code>
          </p>
        </details>
      )}
    </div>
  );
}
