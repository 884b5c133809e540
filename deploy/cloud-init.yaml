#cloud-config
# Makes a new cloud machine a host. Replace the three values that begin with REPLACE; docs/reference/machines.md explains them.
# Not curl: on Amazon Linux 2023 it conflicts with the installed curl-minimal, and then none of these is installed.
packages: [bubblewrap, ca-certificates, git, git-lfs, nftables, npm]
write_files:
  - path: /run/stratavore-token
    permissions: "0600"
    content: REPLACE-WITH-THE-TOKEN
  - path: /run/stratavore-join
    permissions: "0700"
    content: |
      #!/bin/sh
      set -eu
      export HOME=/root
      release=REPLACE-WITH-THE-ADDRESS-OF-THE-RELEASE
      nodes=REPLACE-WITH-THE-NODES
      work=$(mktemp -d)
      trap 'rm -rf "$work" /run/stratavore-token' EXIT
      cd "$work"
      # Before the join, so that a machine without its coding agent never becomes a host. Add the others that you use.
      npm install --global --prefix /usr/local @anthropic-ai/claude-code
      /usr/local/bin/claude --version
      command -v curl || apt-get install -y curl || dnf install -y curl
      curl -fsS --retry 5 -LO "$release/install.sh"
      sh install.sh "$release"
      cp /usr/local/share/stratavore/systemd/*.service /usr/local/share/stratavore/systemd/*.socket /etc/systemd/system/
      systemd-sysusers /usr/local/share/stratavore/systemd/stratavore-agent.sysusers.conf
      # The host is of use without sandboxes too, and `stratavore doctor` says what it lacks.
      /usr/local/bin/stratavore-setup-host || true
      # Machines from one image often share a host name, and a host's name must be unique.
      name=$(hostname -s | cut -c 1-40)-$(cut -c 1-6 /etc/machine-id)
      /usr/local/bin/stratavore-agent join --data-dir /var/lib/stratavore-agent --server "$nodes" --token-file /run/stratavore-token --name "$name"
      systemctl daemon-reload
      systemctl enable --now stratavore-agent
runcmd:
  - [sh, /run/stratavore-join]
