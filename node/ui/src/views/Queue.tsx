import { useMemo } from "preact/hooks";
import { Explanation } from "../parts/Explanation";
import { Age, Empty, Filter, Heading, Loading, State } from "../parts/small";
import { VirtualList } from "../parts/VirtualList";
import { grouped, matcher } from "../state/groups";
import { loaded } from "../state/live";
import { parameter, setParameter } from "../state/route";

const height = () => 58;

export function Queue() {
  const [all, filter] = [grouped.value.queued, parameter("q")];
  const queued = useMemo(() => all.filter(matcher(filter)), [all, filter]);
  const chosen = queued.find((row) => row.id === parameter("why")) ?? queued[0];
  return (
    <div class="view fills">
      <Heading title="Queue">{all.length > 0 && <Filter label="Filter the queue" />}</Heading>
      {!loaded.value ? (
        <Loading />
      ) : all.length === 0 ? (
        <Empty icon="queue" title="Nothing is queued">
          <p>
            A session that has to wait for a host, a quota or a budget is listed here, with the reason and what would
            help.
          </p>
        </Empty>
      ) : !chosen ? (
        <Empty icon="search" title="Nothing matches" />
      ) : (
        <div class="split">
          <VirtualList label="Queue" items={queued} height={height} id={(row) => row.id} resetOn={filter}>
            {(row) => (
              <button class="row" aria-pressed={row === chosen} onClick={() => setParameter("why", row.id)}>
                <span class="what">
                  <strong class="line">{row.name}</strong>
                  <bdi class="line quiet">
                    {[row.project, row.priority && `priority ${row.priority}`, row.detail].filter(Boolean).join(" · ")}
                  </bdi>
                </span>
                <span class="when">
                  <State row={row} />
                  <span class="quiet">
                    <Age at={row.active_at_unix_ms} />
                  </span>
                </span>
              </button>
            )}
          </VirtualList>
          <section class="card padded">
            <h2>
              Why <a href={`#/sessions/${chosen.id}`}>{chosen.name}</a> waits
            </h2>
            <Explanation runner={chosen.runner} />
          </section>
        </div>
      )}
    </div>
  );
}
