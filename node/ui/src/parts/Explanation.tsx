import { number, sentence } from "../format";
import { useQuery } from "../state/query";
import { Badge, Loaded, Prose } from "./small";

const HOSTS_MAX = 20;

/** Why a runner waits, or is where it is. `hasRemedy` says that buttons replace the advice, which names commands. */
export function Explanation({ runner, hasRemedy }: { runner: string; hasRemedy?: boolean }) {
  const query = useQuery("ExplainRunner", { runner }, { topics: ["host", "quota", "budget"], every: 5000 });
  return (
    <Loaded query={query}>
      {({ summary, advice, queue_position, hosts }) => (
        <div class="explanation">
          <p>
            <Prose text={sentence(summary.replace(/^[a-z]+_[a-z_]+: /, ""))} />
          </p>
          {queue_position > 0 && <p class="quiet">Number {number(queue_position)} in the queue.</p>}
          {advice && !hasRemedy && (
            <p class="note">
              <Prose text={sentence(advice)} />
            </p>
          )}
          {hosts.length > 0 && (
            <ul>
              {hosts.slice(0, HOSTS_MAX).map(({ host, feasible, reasons }) => (
                <li key={host}>
                  <strong>{host}</strong>{" "}
                  <Badge tone={feasible ? "good" : "resting"}>{feasible ? "fits" : "does not fit"}</Badge>
                  <div class="quiet">{reasons.join("; ")}</div>
                </li>
              ))}
              {hosts.length > HOSTS_MAX && <li class="quiet">and {number(hosts.length - HOSTS_MAX)} more hosts</li>}
            </ul>
          )}
        </div>
      )}
    </Loaded>
  );
}
