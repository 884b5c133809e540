import { useMemo } from "preact/hooks";
import { number } from "../format";
import { Explanation } from "../parts/Explanation";
import { Age, Empty, Filter, Heading, Loading } from "../parts/small";
import { StatusBadge, summaryOf } from "../parts/Status";
import { VirtualList } from "../parts/VirtualList";
import { budgetId, byGroup, heldByBudget, kindOf, matcher, queue } from "../state/groups";
import { loaded, type Item } from "../state/live";
import { useQuery } from "../state/query";
import { parameter, setParameter } from "../state/route";
import { BudgetActions } from "./farm/budget";
import { Quotas } from "./farm/quotas";

const height = () => 58;

/** Says why the queue is longer than the group "Queued" in the list of tasks. */
function Totals() {
  const { queued, needs_you: held } = byGroup(queue.value);
  if (held.length === 0) return null;
  return (
    <p class="quiet">
      <a href="#/sessions?stage=queued">{number(queued.length)} queued</a>, and {number(held.length)} that a budget or
      cost limit holds. Those count as “Needs you”.
    </p>
  );
}

/** The means to end its wait. */
function Remedy({ row }: { row: Item }) {
  const id = row.held_by && budgetId(row.held_by);
  const budgets = useQuery("ListBudgets", id ? {} : undefined, { topics: ["budget"] }).data?.budgets;
  const budget = budgets?.find((budget) => budgetId(budget) === id);
  if (budget) return <BudgetActions budget={budget} holds />;
  if (kindOf(row) === "quota") return <Quotas project={row.project} />;
  if (!["waiting_for_host", "drain", "memory"].includes(kindOf(row))) return null;
  return (
    <p>
      <a class="button" href="#/hosts">
        See the hosts
      </a>
    </p>
  );
}

export function Queue() {
  const [all, filter, budget] = [queue.value, parameter("q"), parameter("budget")];
  const listed = budget ? heldByBudget.value.get(budget) : all;
  const queued = useMemo(() => listed?.filter(matcher(filter)) ?? [], [listed, filter]);
  const chosen = queued.find((row) => row.id === parameter("why")) ?? queued[0];
  return (
    <div class="view fills">
      <Heading title="Queue">{all.length > 0 && <Filter label="Filter the queue" />}</Heading>
      {budget ? (
        <p class="quiet">
          These are the tasks that one budget holds. <a href="#/queue">Show the whole queue</a>
        </p>
      ) : (
        <Totals />
      )}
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
                    {[row.project, row.priority && `priority ${row.priority}`, summaryOf(row)]
                      .filter(Boolean)
                      .join(" · ")}
                  </bdi>
                </span>
                <span class="when">
                  <StatusBadge row={row} />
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
            <Explanation runner={chosen.runner} hasRemedy={Boolean(chosen.held_by)} />
            <Remedy key={chosen.id} row={chosen} />
          </section>
        </div>
      )}
    </div>
  );
}
