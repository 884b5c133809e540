// The links to the views. A phone's bar has the first four, and the view More has the others.

import { capital, compact } from "./format";
import { PLACES } from "./keyboard";
import { Icon, type IconName } from "./parts/Icon";
import { Heading } from "./parts/small";
import { queue } from "./state/groups";
import { inboxCount } from "./state/inbox";
import { me } from "./state/me";
import { narrow } from "./state/screen";

const TABS = 4;

const places = (): IconName[] => (me.value?.roles.global === "admin" ? [...PLACES, "people"] : [...PLACES]);
const furtherPlaces = (): IconName[] => [...places().slice(TABS), "settings"];

export const labelOf = (place: string): string => ({ sessions: "Tasks", new: "New task" })[place] ?? capital(place);

function PlaceLink({ name, isCurrent }: { name: IconName; isCurrent?: boolean }) {
  const total = name === "inbox" ? inboxCount.value : name === "queue" ? queue.value.length : 0;
  return (
    <a href={`#/${name}`} title={labelOf(name)} aria-current={isCurrent ? "page" : undefined}>
      <Icon name={name} />
      <span>{labelOf(name)}</span>
      {total > 0 && <span class={`count ${name}`}>{compact(total)}</span>}
    </a>
  );
}

export function Navigation({ place }: { place: string }) {
  const names: IconName[] = narrow.value ? [...places().slice(0, TABS), "more"] : places();
  const current = narrow.value && furtherPlaces().some((name) => name === place) ? "more" : place;
  return (
    <nav aria-label="Main">
      {names.map((name) => (
        <PlaceLink key={name} name={name} isCurrent={name === current} />
      ))}
      <span class="unseen" role="status">
        {inboxCount.value ? `In your inbox: ${inboxCount.value}` : ""}
      </span>
    </nav>
  );
}

export function More() {
  return (
    <div class="view reading">
      <Heading title="More" />
      <nav class="card places" aria-label="More">
        {furtherPlaces().map((name) => (
          <PlaceLink key={name} name={name} />
        ))}
      </nav>
    </div>
  );
}
