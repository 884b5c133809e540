# Every key with its default. Looked for in ~/.config/stratavore/stratavore.yaml and /etc/stratavore/stratavore.yaml
# (the first wins, key by key); `--config FILE` replaces both. Stronger still: the environment, for example
# STRATAVORE_DAEMON__GRPC_PORT=50061, and flags. `stratavored config show --source` says where each value comes from.
# stratavored and stratavore-agent read this one file, each its own sections; the command line does not. ${NAME},
# ${NAME:-default} and ${NAME:?message} are filled in from the environment. More: docs/configuration.md.

# stratavored: where a node listens. Ports that are not set are those that `init` or `join` recorded.
daemon:
  grpc_port: 50051
  quic_port: 50052          # UDP
  raft_port: 50053
  join_port: 50054
  metrics_port: 9091
  listen: null              # an address to bind instead of the advertised one, for example 0.0.0.0
  heartbeat_interval_seconds: 10
  reconcile_interval_seconds: 30
  idle_renewals_per_second: 1000  # beyond it hosts without runners renew less often; 0 = always as seldom as the lease allows

# stratavored: fixed by `init` for the whole life of the cluster; later changes have no effect.
lease:
  ttl_ms: 15000
  renew_ms: 2000
  kill_grace_ms: 3000
  hold_ms: 120000
  hold_max_ms: 600000

# stratavored. A leader that is silent for five to ten heartbeats (50 to 1000 ms each) is replaced: longer ones are for nodes that
# are far from each other or short of processor time, the same on every node. Of the replicated log a node keeps 1000 to 10000000
# entries and at most 1 GiB; one that was away for longer than that is fed a snapshot instead of entries. Each node has its own.
raft:
  heartbeat_ms: 100
  kept_log_entries: 200000

# stratavored: months of history for SQL. In use when `host` is set, on every node alike: whoever leads writes. Postgres 14 or
# later, an empty UTF8 database that `user` owns, directly or through PgBouncer; the leader makes the tables.
database:
  postgresql:
    host: null
    port: 5432
    database: stratavore_state
    user: stratavore
    password: ${STRATAVORE_DB_PASSWORD:-}
    tls: prefer             # off, require (checks the issuer if ca_file is set), verify (checks issuer and name)
    ca_file: null           # for require and verify, when its certificate is of no public authority

# stratavored: events as messages. In use when `host` is set. Bind queues to the durable topic exchange: a message that
# no queue wants is not kept for one (`stratavore history replay` sends it later).
messaging:
  rabbitmq:
    host: null
    port: 5672              # with tls, 5671 is tried before this default
    vhost: /
    user: stratavore
    password: ${STRATAVORE_RABBITMQ_PASSWORD:-}
    exchange: stratavore.events
    tls: false
    ca_file: null           # with tls, when its certificate is of no public authority
    publisher_confirms: true
    heartbeats: false       # runner.heartbeat.RUNNER with every load report, unconfirmed

# stratavored: how much of the event log the cluster itself keeps, whichever is less. What is not in Postgres yet is never cut,
# and never less than the window before it, so that a database set back by its own recovery finds what it lost.
history:
  keep_events: 1000000
  keep_days: 7
  recovery_window_seconds: 3600
  backlog_bytes_max: 4294967296   # of events that wait for Postgres or the broker; launches are refused from 75 % on

# stratavored: conversations and checkpoints. The same on every node.
sessions:
  hold: 10m                 # how long a session lives on a silent host; at most lease.hold_max_ms
  keep: ""                  # 90d deletes what has rested so long
  bytes_max: 107374182400   # of the store on this node
  archive: ""               # s3://bucket/prefix, gs://, az:// or file://
  archive_endpoint: ""      # of S3; what is empty comes from the provider's environment variables
  archive_region: ""
  archive_access_key: ""
  archive_secret_key: ""

# stratavored: quotas of all projects together, the same on every node. A leader takes them over when the section has changed;
# `none` removes one. For example {max_runners: 200, max_memory: 512G, max_cpu: 128, max_tokens_per_day: 50M}: docs/quotas.md.
quotas:
  max_runners: null
  max_memory: null
  max_cpu: null
  max_tokens_per_day: null

# stratavored: the web page for browsers without a certificate, such as a telephone's: docs/web.md.
web:
  listen: null              # for example 0.0.0.0:8443
  url: null                 # what browsers type, for example https://farm.example.com:8443; the same on every node
  cert_file: null           # without these two it is plain HTTP, for a reverse proxy
  key_file: null

# stratavored: /metrics, /healthz and /readyz over plain HTTP, so on loopback unless you say otherwise.
metrics:
  prometheus:
    enabled: true
    listen: 127.0.0.1
    port: null              # another name of daemon.metrics_port

# stratavore-agent
agent:
  udp_gso: false
  runners_socket: null      # where systemd starts services for runners; the shipped units name it
  retain_days: 7            # output of ended runners, files of resting sessions
  retain_runners: 10000
  retain_bytes: 10737418240
  checkpoint_seconds: 30    # of a session within a turn
  model_proxy: on           # off: runners have the API keys themselves, and usage is estimated
  programs: claude, codex, opencode   # asked for their --version, for `launch --require program:NAME>=VERSION`
  memory_reserve_percent: 10  # with less available nothing is placed here, with half of it sessions are parked
  isolation: process        # user: every runner gets its person's account, asked for or not; the agent must be root
  accounts_dir: /var/lib/stratavore-accounts
  uid_min: 2100000000       # user and group ids of those accounts
  uid_max: 2100999999

# Both.
log:
  format: auto              # human on a terminal, else JSON
  level: info               # or directives: info,stratavore_raft=debug
