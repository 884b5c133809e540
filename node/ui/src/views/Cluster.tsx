import { capital, moment, number, sentence } from "../format";
import { Badge, Figures, Heading, Loaded, Prose, Table } from "../parts/small";
import { now } from "../state/live";
import { useQuery } from "../state/query";

export function Cluster() {
  const query = useQuery("GetStatus", {}, { topics: ["node", "cluster", "host"], every: 5000 });
  return (
    <div class="view">
      <Heading title="Cluster" />
      <Loaded query={query}>
        {({ nodes, hosts, quorum, alarms, ...status }) => {
          const voters = nodes.filter((node) => node.voter);
          const spare = voters.filter((node) => node.reachable).length - (Math.floor(voters.length / 2) + 1);
          const newest = Math.max(...nodes.map((node) => node.last_applied));
          const troubled = alarms.length > 0 || nodes.some((node) => node.voter && !node.reachable);
          return (
            <>
              <Figures
                figures={[
                  ["State", !quorum ? "No quorum" : troubled ? "Needs care" : "Healthy"],
                  ["Nodes that may fail", number(Math.max(0, spare))],
                  [
                    "Hosts ready",
                    `${number(hosts.filter((host) => host.state === "HOST_STATE_READY").length)} of ${number(hosts.length)}`,
                  ],
                  ["Projects", number(status.projects)],
                ]}
              />
              {!quorum && (
                <p class="note failed">
                  Most nodes do not answer. Sessions go on, but nothing can be started or answered until they are back.
                </p>
              )}
              {status.maintenance_until_unix_ms > now.value && (
                <p class="note">Planned maintenance lasts until {moment(status.maintenance_until_unix_ms)}.</p>
              )}
              {alarms.map((alarm) => (
                <p class="note waiting">
                  <Prose text={sentence(alarm)} />
                </p>
              ))}
              <h2>Nodes</h2>
              <Table
                label="Nodes"
                columns={["Node", "State", "Address", "Version", "Term", "Entries behind"]}
                numbersFrom={4}
                rows={nodes.map((node) => [
                  <strong>{node.id}</strong>,
                  node.quarantined ? (
                    <Badge tone="failed">quarantined</Badge>
                  ) : !node.reachable ? (
                    <Badge tone="failed">unreachable</Badge>
                  ) : (
                    <Badge tone={node.role === "leader" ? "good" : "resting"}>{node.role}</Badge>
                  ),
                  node.address,
                  ...(node.reachable
                    ? [node.version, number(node.term), number(newest - node.last_applied)]
                    : ["", "", ""]),
                ])}
              />
              <p class="quiet">
                Node {status.answered_by} of cluster {status.cluster_id} has answered. History:{" "}
                {capital(status.history)}.
              </p>
            </>
          );
        }}
      </Loaded>
    </div>
  );
}
