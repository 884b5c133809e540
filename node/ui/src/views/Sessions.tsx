// All tasks, chats and plain commands, by how far their work has got.

import { useCallback, useMemo, useState } from "preact/hooks";
import { compact, count, dollars, number, person } from "../format";
import { lazy } from "../parts/lazy";
import { Age, Empty, Filter, Heading, Loading, NewSession, Problem } from "../parts/small";
import { StatusBadge, summaryOf } from "../parts/Status";
import { VirtualList } from "../parts/VirtualList";
import { byGroup, counted, GROUP_NAMES, GROUPS, isNewFarm, matcher, sorted, type Group } from "../state/groups";
import { hasAllRows, loaded, rows, type Item } from "../state/live";
import { isDeveloper } from "../state/me";
import { depthOf, useTips } from "../state/merging";
import { usePreviews } from "../state/previews";
import { parameter, setParameter } from "../state/route";
import { narrow } from "../state/screen";
import { useSearch, type Search } from "../state/search";
import { WorkMarks } from "./session/Work";

const FirstSteps = lazy(() => import("./FirstSteps").then((module) => module.FirstSteps));
const Selection = lazy(() => import("./Selection").then((module) => module.Selection));

type Line = Item | Group;

const SCOPES = /(?:^|\s)(?:host|project):\S+/gi;

/** The rows of each group that the address asks for. A search also finds archived ones. */
function useFound(): [Record<Group, Item[]>, Search] {
  const filter = parameter("q");
  const showsArchive = Boolean(parameter("archived"));
  const onlyLive = Boolean(parameter("live"));
  const words = filter.replace(SCOPES, "").trim();
  const search = useSearch(words);
  const found = useMemo(() => {
    const matches = matcher(filter);
    const isInScope = matcher(filter.match(SCOPES)?.join(" ") ?? "");
    const isShown = (row: Item) =>
      (showsArchive ? row.is_archived : !row.is_archived || words) &&
      (!onlyLive || row.live) &&
      (matches(row) || (search.excerpts.has(row.id) && isInScope(row)));
    return byGroup(sorted.value.filter(isShown));
  }, [sorted.value, filter, showsArchive, onlyLive, search.excerpts]);
  return [found, search];
}

/** The older finished tasks arrive after the list is first shown. */
const orMore = (group: Group) => (group === "done" && !hasAllRows.value ? "+" : "");

export function Sessions() {
  const only = parameter("stage");
  const [found, search] = useFound();
  const lines = useMemo(() => {
    const shown = GROUP_NAMES.filter((name) => found[name].length > 0 && (!only || name === only));
    return ([] as Line[]).concat(...shown.flatMap((name) => [[name], found[name]]));
  }, [found, only]);
  const height = useCallback((line: Line) => (typeof line === "string" ? 34 : narrow.value ? 64 : 58), [narrow.value]);
  useTips(
    useMemo(() => counted.value.filter(({ stage }) => stage === "review" || stage === "pull_request"), [counted.value]),
  );
  /** Absent unless the person is selecting. */
  const [selected, setSelected] = useState<ReadonlySet<string>>();
  const toggle = (id: string) => {
    const next = new Set(selected);
    if (!next.delete(id)) next.add(id);
    setSelected(next);
  };
  const isNew = isDeveloper() && isNewFarm.value;
  return (
    <div class={`view ${isNew ? "" : "fills"}`}>
      <Heading title={parameter("archived") ? "Archived tasks" : "Tasks"}>
        {rows.value.size > 0 && (
          <>
            <Filter label="Search tasks" />
            {isDeveloper() && (
              <button onClick={() => setSelected(selected ? undefined : new Set())}>
                {selected ? "Stop selecting" : "Select"}
              </button>
            )}
            <NewSession />
          </>
        )}
      </Heading>
      {isNew && <FirstSteps />}
      {!loaded.value ? (
        <Loading />
      ) : rows.value.size === 0 ? (
        !isNew && (
          <Empty icon="sessions" title="No tasks yet">
            <p>Tasks appear here when a developer starts them.</p>
          </Empty>
        )
      ) : (
        <>
          <div hidden={isNew} class="tiles" role="group" aria-label="Show only">
            {GROUP_NAMES.map((stage) => (
              <button
                key={stage}
                class={`card tile ${found[stage].length ? GROUPS[stage].tone : "resting"}`}
                aria-pressed={only === stage}
                onClick={() => setParameter("stage", only === stage ? "" : stage)}
              >
                <strong>{(narrow.value ? compact : number)(found[stage].length) + orMore(stage)}</strong>
                <span>{GROUPS[stage][narrow.value ? "short" : "label"]}</span>
              </button>
            ))}
          </div>
          <Aside search={search} />
          <Problem failure={search.failure} />
          {selected && (
            <Selection
              listed={lines.filter((line) => typeof line !== "string").filter((row) => isDeveloper(row.project))}
              selected={selected}
              select={(ids) => setSelected(new Set(ids))}
            />
          )}
          {lines.length === 0 && !hasAllRows.value ? (
            <Loading />
          ) : lines.length === 0 ? (
            <Empty icon="search" title={search.isBusy ? "Searching the conversations…" : "Nothing matches"}>
              <a class="button" href="#/sessions">
                Show all tasks
              </a>
            </Empty>
          ) : (
            <VirtualList
              label="Tasks"
              items={lines}
              height={height}
              id={(line) => (typeof line === "string" ? line : line.id)}
              resetOn={`${only} ${parameter("q")} ${parameter("archived")}`}
            >
              {(line) =>
                typeof line === "string" ? (
                  <h2 class="group">
                    {GROUPS[line].label} <span>{number(found[line].length) + orMore(line)}</span>
                  </h2>
                ) : (
                  <div class="selectable">
                    {selected && isDeveloper(line.project) && (
                      <label>
                        <input
                          type="checkbox"
                          aria-label={`Select ${line.name}`}
                          checked={selected.has(line.id)}
                          onChange={() => toggle(line.id)}
                        />
                      </label>
                    )}
                    <SessionRow row={line} excerpt={search.excerpts.get(line.id)} />
                  </div>
                )
              }
            </VirtualList>
          )}
        </>
      )}
    </div>
  );
}

/** Names what the list leaves out. */
function Aside({ search }: { search: Search }) {
  const previews = usePreviews().data?.previews.length ?? 0;
  const archived = sorted.value.length - counted.value.length;
  const older = [...search.excerpts.keys()].filter((id) => !rows.value.has(id)).length;
  const isPartial = parameter("archived") || parameter("live");
  if (!hasAllRows.value) return null;
  if (!isPartial && !search.isCut && previews + archived + older === 0) return null;
  return (
    <p class="chips quiet beside-list">
      {isPartial ? (
        <a href="#/sessions">Back to all tasks</a>
      ) : (
        archived > 0 && <a href="#/sessions?archived=1">{number(archived)} archived</a>
      )}
      {previews > 0 && <a href="#/previews">{count(previews, "preview")}</a>}
      {search.isCut && <span>More conversations match than are listed. Add a word.</span>}
      {older > 0 && (
        <span>
          {count(older, "older task")} can be found only with <code>stratavore sessions --search</code>.
        </span>
      )}
    </p>
  );
}

function SessionRow({ row, excerpt }: { row: Item; excerpt?: string }) {
  const { task_title: title, cost_micro_usd: cost } = row;
  const detail = excerpt || summaryOf(row) || (title ? "" : row.title || "shell");
  // For work that has ended, the stage says more than the state of its process.
  const hasState = row.live || !row.session || row.stage === "needs_you" || row.state === "storing";
  return (
    <a class="row session" href={`#/sessions/${row.id}`}>
      <span class="what" style={{ paddingLeft: `${depthOf(row) * (narrow.value ? 8 : 18)}px` }}>
        <span class="line">
          <strong>
            <bdi>{title || row.name}</bdi>
          </strong>
        </span>
        <span class="line quiet">
          {title && <span class="name">{row.name}</span>}
          <WorkMarks row={row} />
          <bdi>{detail}</bdi>
        </span>
      </span>
      <span class="where wide-only">
        <span class="line">{row.project}</span>
        <span class="line quiet">{person(row.created_by)}</span>
      </span>
      <span class="work quiet wide-only">
        <span class="line">{row.files_changed > 0 && count(row.files_changed, "file")}</span>
        <span class="line">{cost !== undefined && `${row.is_cost_estimated ? "about " : ""}${dollars(cost)}`}</span>
      </span>
      <span class="when">
        {row.is_archived ? <span class="badge resting">archived</span> : hasState && <StatusBadge row={row} />}
        <span class="quiet">
          <Age at={row.active_at_unix_ms} />
        </span>
      </span>
    </a>
  );
}
