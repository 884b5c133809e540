// Which coding agents the hosts have.

import type { CodingAgent, Host } from "../api/types";

export function isInstalled({ command: [program] }: CodingAgent, hosts: Host[]): boolean {
  return (
    !program ||
    hosts.some((host) => host.features.some((feature) => feature.split(/[=@ ]/)[0] === `program:${program}`))
  );
}
