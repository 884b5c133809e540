# Lets the hosts of compose.yaml run sandboxes under Docker. docs/guides/compose-and-kubernetes.md says what that costs.
x-host: &host
  security_opt:
    # Docker's default profiles forbid new namespaces and mounts.
    - seccomp=seccomp.json
    - apparmor=unconfined
    # The kernel gives a sandbox its own /proc only if no part of the container's is covered.
    - systempaths=unconfined

services:
  host-1: *host
  host-2: *host
