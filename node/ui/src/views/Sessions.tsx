import { useCallback, useMemo } from "preact/hooks";
import { compact, count, number } from "../format";
import { lazy } from "../parts/lazy";
import { Age, Empty, Filter, Heading, Loading, NewSession, State } from "../parts/small";
import { VirtualList } from "../parts/VirtualList";
import { grouped, GROUPS, isNewFarm, matcher, type Group } from "../state/groups";
import { loaded, rows, type Item } from "../state/live";
import { isDeveloper } from "../state/me";
import { usePreviews } from "../state/previews";
import { parameter, setParameter } from "../state/route";
import { narrow } from "../state/screen";
import { plainDetail } from "../text/plain";
import { WorkMarks } from "./session/Work";

const FirstSteps = lazy(() => import("./FirstSteps").then((module) => module.FirstSteps));

type Line = Item | Group;

const NAMES = Object.keys(GROUPS) as Group[];

export function Sessions() {
  const [filter, only] = [parameter("q"), parameter("state")];
  const found = useMemo(() => {
    const matches = matcher(filter);
    return new Map(NAMES.map((group) => [group, grouped.value[group].filter(matches)]));
  }, [grouped.value, filter]);
  const lines = useMemo(() => {
    const shown = [...found].filter(([group, items]) => items.length > 0 && (!only || group === only));
    return ([] as Line[]).concat(...shown.flatMap(([group, items]) => [[group], items]));
  }, [found, only]);
  const height = useCallback((line: Line) => (typeof line === "string" ? 34 : narrow.value ? 64 : 58), [narrow.value]);
  const previews = usePreviews().data?.previews.length ?? 0;
  const isNew = isDeveloper() && isNewFarm.value;
  return (
    <div class={`view ${isNew ? "" : "fills"}`}>
      <Heading title="Sessions">
        {rows.value.size > 0 && (
          <>
            <Filter label="Filter sessions" />
            {previews > 0 && (
              <a class="button" href="#/previews">
                {count(previews, "preview")}
              </a>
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
          <Empty icon="sessions" title="No sessions yet">
            <p>Sessions appear here when a developer starts them.</p>
          </Empty>
        )
      ) : (
        <>
          <div hidden={isNew} class="tiles" role="group" aria-label="Show only">
            {NAMES.map((group) => (
              <button
                key={group}
                class={`card tile ${found.get(group)!.length ? group : "resting"}`}
                aria-pressed={only === group}
                onClick={() => setParameter("state", only === group ? "" : group)}
              >
                <strong>{(narrow.value ? compact : number)(found.get(group)!.length)}</strong>
                <span>{narrow.value ? GROUPS[group].split(" ")[0] : GROUPS[group]}</span>
              </button>
            ))}
          </div>
          {lines.length === 0 ? (
            <Empty icon="search" title="Nothing matches">
              <a class="button" href="#/sessions">
                Show all sessions
              </a>
            </Empty>
          ) : (
            <VirtualList
              label="Sessions"
              items={lines}
              height={height}
              id={(line) => (typeof line === "string" ? line : line.id)}
              resetOn={`${only} ${filter}`}
            >
              {(line) =>
                typeof line === "string" ? (
                  <h2 class="group">
                    {GROUPS[line]} <span>{number(found.get(line)!.length)}</span>
                  </h2>
                ) : (
                  <SessionRow row={line} />
                )
              }
            </VirtualList>
          )}
        </>
      )}
    </div>
  );
}

function SessionRow({ row }: { row: Item }) {
  return (
    <a class="row session" href={`#/sessions/${row.id}`}>
      <span class="what">
        <span class="line">
          <strong>{row.name}</strong> <WorkMarks row={row} />
          <bdi class="quiet">{row.detail && row.title}</bdi>
        </span>
        <bdi class="line quiet">{plainDetail(row) || row.title || "shell"}</bdi>
      </span>
      <span class="where wide-only">
        <span class="line">{row.project}</span>
        <span class="line quiet">{row.host}</span>
      </span>
      <span class="work quiet wide-only">
        <span class="line">{row.files_changed > 0 && count(row.files_changed, "file")}</span>
        <span class="line">{row.tokens > 0 && `${compact(row.tokens)} tokens`}</span>
      </span>
      <span class="when">
        <State row={row} />
        <span class="quiet">
          <Age at={row.active_at_unix_ms} />
        </span>
      </span>
    </a>
  );
}
