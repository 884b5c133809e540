# Lets the hosts of compose.yaml run sandboxes under podman. docs/guides/compose-and-kubernetes.md says what that costs.
x-host: &host
  security_opt:
    # podman's default AppArmor profile forbids mounts. Its seccomp profile allows them, and stays.
    - apparmor=unconfined
    # The kernel gives a sandbox its own /proc only if no part of the container's is covered.
    - unmask=/proc/*

services:
  host-1: *host
  host-2: *host
