# Every key with its default. The programs read ~/.config/stratavore/stratavore.yaml and /etc/stratavore/stratavore.yaml; for each key the
# first file wins, and `--config FILE` replaces both. Environment variables, for example STRATAVORE_DAEMON__GRPC_PORT=50061, override the
# files, and flags override those. `stratavored config show --source` says where each value comes from. stratavored and stratavore-agent
# each read their own sections of this file; the command line does not read it. ${NAME}, ${NAME:-default} and ${NAME:?message} are filled in
# from the environment. More: docs/reference/configuration.md.

# stratavored: where a node listens. Ports that are not set are those that `init` or `join` recorded.
daemon:
  grpc_port: 50051
  quic_port: 50052          # UDP, and TCP for hosts whose network blocks UDP
  raft_port: 50053
  join_port: 50054
  metrics_port: 9091
  listen: null              # an address to bind instead of the advertised one, for example 0.0.0.0
  heartbeat_interval_seconds: 10
  reconcile_interval_seconds: 30
  idle_renewals_per_second: 1000  # above this total, hosts without runners renew their leases less often; 0 = always as rarely as possible
  trusted_servers: []       # private servers that any user may choose for a channel or a repository, for example [git.corp.example]

# stratavored: a host counts as present for `ttl_ms` after it last renewed its lease. A hold is how long a runner launched with
# `--on-disconnect stop` may live without contact. `init` fixes these for the life of the cluster; later changes have no effect.
lease:
  ttl_ms: 15000
  renew_ms: 2000
  kill_grace_ms: 3000
  hold_ms: 120000
  hold_max_ms: 600000

# stratavored: a leader that is silent for five to ten heartbeats is replaced. `heartbeat_ms` (50 to 1000) must be the same on every node;
# raise it for nodes that are far apart or short of processor time. Each node keeps `kept_log_entries` (1000 to 10000000, at most 1 GiB) of
# the replicated log, and nodes may differ in this. A node that has missed more receives a snapshot instead.
raft:
  heartbeat_ms: 100
  kept_log_entries: 200000

# stratavored: long-term history that can be queried with SQL. It is in use when `host` is set. Configure every node alike, since the
# current leader writes. It needs Postgres 14 or later, directly or through PgBouncer, and an empty UTF8 database that `user` owns. The
# leader creates the tables.
database:
  postgresql:
    host: null
    port: 5432
    database: stratavore_state
    user: stratavore
    password: ${STRATAVORE_DB_PASSWORD:-}
    tls: auto               # verify (checks issuer and name), require (checks the issuer if ca_file is set), off; auto is verify
                            # for a server on another machine
    ca_file: null           # when no public authority issued the server's certificate

# stratavored: publishes events to RabbitMQ when `host` is set. Bind your queues to the durable topic exchange. RabbitMQ drops a message
# that matches no queue; `stratavore history replay` can send it again later.
messaging:
  rabbitmq:
    host: null
    port: 5672              # with tls, 5671 is tried before this default
    vhost: /
    user: stratavore
    password: ${STRATAVORE_RABBITMQ_PASSWORD:-}
    exchange: stratavore.events
    tls: null               # true or false; null is true for a broker on another machine
    ca_file: null           # with tls, when no public authority issued the server's certificate
    publisher_confirms: true
    heartbeats: false       # publish runner.heartbeat.RUNNER with every load report of a host, without confirms

# stratavored: the cluster keeps `keep_events` events or `keep_days` days of its event log, whichever is less. It never deletes events that
# are not in Postgres yet, nor those of the `recovery_window_seconds` before them, so that it can refill a database that lost its newest
# rows in a recovery.
history:
  keep_events: 1000000
  keep_days: 7
  recovery_window_seconds: 3600
  backlog_bytes_max: 4294967296   # of events that wait for Postgres or the broker; launches are refused from 75 % on

# stratavored: conversations and checkpoints. The same on every node.
sessions:
  hold: 10m                 # how long a session lives on a silent host; at most lease.hold_max_ms
  task_hold: auto           # for unattended tasks in sandboxes: a duration or off; auto is 45s in a new cluster of three nodes, unless hold is set
  isolation: process        # of launches that name none: process, user, sandbox or container; tasks get at least a sandbox
  auto_setup: true          # the first task of a project without .stratavore.yaml starts a setup task, and waits for it
  setup_cost_limit: 5       # of one setup task, in dollars
  keep: ""                  # for example, 90d deletes sessions that have not run for that long
  bytes_max: 107374182400   # of the store on this node
  archive: ""               # s3://bucket/prefix, gs://, az:// or file://
  archive_endpoint: ""      # for S3; empty values are taken from the provider's environment variables
  archive_region: ""
  archive_access_key: ""
  archive_secret_key: ""

# stratavored: lets `sessions --like` compare by meaning, the same on every node. It needs Postgres with pgvector, and sends parts of all
# conversations to this service. See docs/concepts/similar.md.
embeddings:
  url: ""                   # for example http://127.0.0.1:8080/v1/embeddings; empty means off
  model: ""
  api_key: ""               # better: STRATAVORE_EMBEDDINGS__API_KEY in /etc/stratavore/stratavored.env

# stratavored: encrypted backups that the leader takes, the same on every node. Keep a copy of the password elsewhere. See docs/guides/backup.md.
backup:
  to: ""                    # `archive` for sessions.archive, or the absolute path of a directory; empty means off
  password: ""              # better: STRATAVORE_BACKUP__PASSWORD in /etc/stratavore/stratavored.env
  every: 24h
  keep: 14
  alarm_after: ""           # the age of the newest backup that raises an alarm; empty means two periods

# stratavored: quotas for all projects together, the same on every node. The leader applies them when this section has changed; `none`
# removes one. For example {max_runners: 200, max_memory: 512G, max_cpu: 128, max_tokens_per_day: 50M}. See docs/concepts/quotas.md.
quotas:
  max_runners: null
  max_memory: null
  max_cpu: null
  max_tokens_per_day: null

# stratavored: the web page for browsers without a certificate, such as a telephone's: docs/guides/web.md.
web:
  listen: null              # for example 0.0.0.0:8443
  url: null                 # what browsers type, for example https://farm.example.com:8443; the same on every node
  preview_url: null         # for example https://*.previews.example.net; another registrable domain than that of url
  cert_file: null           # without these two it is plain HTTP, for a reverse proxy
  key_file: null

# stratavored: a proxy for notifications, which ignore HTTPS_PROXY. SECURITY.md says what it must refuse.
notifications:
  http_proxy: null          # for example http://proxy.example:3128
  no_proxy: []              # reached directly, for example [corp.example, 10.0.0.0/8]

# stratavored: single sign-on, the same on every node: docs/guides/sign-on.md.
sign_on:
  issuer: null              # for example https://git.example.com
  protocol: null            # oidc or github; by default it follows from the issuer
  client_id: ""
  client_secret: ""
  scopes: []                # by default those that suit the provider
  groups_claim: groups
  roles: []                 # for example [{group: acme, role: developer, projects: [web]}]
  check_seconds: 300        # how often the provider is asked about each person
  grace_seconds: 86400      # how long people keep their access while it does not answer

# stratavored: /metrics, /healthz and /readyz over plain HTTP, so on loopback unless you say otherwise.
metrics:
  prometheus:
    enabled: true
    listen: 127.0.0.1
    port: null              # another name of daemon.metrics_port

# stratavore-agent
agent:
  udp_gso: false
  http_proxy: ""            # for joining, and for TCP to the nodes; empty: HTTPS_PROXY; none: no proxy
  runners_socket: null      # where systemd starts services for runners; the shipped units name it
  retain_days: 7            # how long to keep the output of ended runners and the files of sessions that do not run
  retain_runners: 10000
  retain_bytes: 10737418240
  finished_tasks_bytes: 10737418240 # the oldest finished tasks' files are removed beyond this, once they are stored
  retry_seconds: 21600      # how long a task retries while the model provider or a registry fails; 0: not at all
  checkpoint_seconds: 30    # how often a session's files are saved while its coding agent works
  step_checkpoints: true    # also save them after each tool call that can change files
  model_proxy: on           # off: runners have the API keys themselves, and usage is estimated
  programs: claude, codex, opencode   # asked for their --version, for `launch --require program:NAME>=VERSION`
  memory_reserve_percent: 10  # below this much free memory the host takes no new runners; below half of it, it parks sessions
  isolation: process        # user: every runner runs under a Unix account of the person who launched it; the agent must be root
  accounts_dir: /var/lib/stratavore-accounts
  uid_min: 2100000000       # user and group ids of those accounts
  uid_max: 2100999999
  sandbox_paths: ""         # further directories that sandboxes can read, such as /srv/fixtures
  sandbox_toolchains: true  # sandboxes get the toolchains of nvm, pyenv, rustup and the like
  egress_private: ""        # private addresses that sandboxes may reach, such as 10.1.0.0/16, 10.2.0.5:4873
  trusted_registries: ""    # registries from which a repository's files may fetch with this host's logins, such as ghcr.io
  container_runtime: ""     # podman, docker or a path; empty: podman, or Docker where only that exists
  images_max: 10            # how many unused images that were pulled or built for sessions are kept
  environments_bytes: 21474836480 # how much of what setups have built is kept for later sandboxes
  environment_overlays: false # true saves disk space, but sessions cannot remove or rename directories like node_modules
  spare_trees: 5            # at most this many trees of a large project are written ahead; 0: none
  busy_tasks: 0             # no further task comes while this many are starting or computing; 0: the cores plus two
  sandbox_docker: false     # true offers sandboxes a rootless Docker engine of their own; see SECURITY.md
  session_disk_bytes: 0     # a session whose files grow beyond this is stopped; 0: no limit

# stratavored and stratavore-agent
log:
  format: auto              # human on a terminal, else JSON
  level: info               # or directives: info,stratavore_raft=debug
