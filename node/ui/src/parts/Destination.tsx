// What has become of a sandbox's connections. A destination on the list can still be refused by its host.

import type { DestinationUse } from "../api/types";
import { count, revealed } from "../format";
import type { Item } from "../state/live";
import { useQuery } from "../state/query";

const LISTED_MAX = 8;

const isBlocked = ({ connections, refused }: DestinationUse): boolean => refused > 0 && connections === 0;
const isPrivate = (use: DestinationUse): boolean => isBlocked(use) && use.reason === "private address";

function PrivateAdvice() {
  return (
    <>
      Its address is private, so the host's operator must also add that to <code>agent.egress_private</code>.
    </>
  );
}

/** For a destination that a person has just allowed. The host looks its address up only then. */
export function Reach({ session, destination }: { session: string; destination: string }) {
  const { data } = useQuery("ListDestinations", { session }, { every: 3000 });
  const use = data?.destinations.find((use) => use.destination === destination);
  if (use?.connections) return <p class="note good">The task has reached it.</p>;
  if (!use || !isPrivate(use)) return <p class="quiet">The task has not reached it yet.</p>;
  return (
    <p class="note failed" role="alert">
      It is still blocked. <PrivateAdvice />
    </p>
  );
}

export function Refused({ row }: { row: Item }) {
  const when = { after: `${row.state} ${row.turns}`, topics: ["question"], every: row.live ? 10_000 : undefined };
  const blocked = useQuery("ListDestinations", { session: row.id }, when).data?.destinations.filter(isBlocked) ?? [];
  if (blocked.length === 0) return null;
  return (
    <details class="note waiting refused" open={blocked.some(isPrivate)}>
      <summary>Its sandbox could not reach {count(blocked.length, "destination")}</summary>
      {blocked.slice(0, LISTED_MAX).map((use) => (
        <p key={use.destination}>
          <code>{revealed(use.destination)}</code>: {isPrivate(use) ? <PrivateAdvice /> : revealed(use.reason)}
        </p>
      ))}
      {blocked.length > LISTED_MAX && <p>And {blocked.length - LISTED_MAX} more.</p>}
      <a href={`#/projects/${row.project}`}>See the project's allowed destinations</a>
    </details>
  );
}
