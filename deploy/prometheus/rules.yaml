# The first group: names of earlier releases. As scraped gauges they would break the naming rules (`_total` is for counters), so they
# are recorded from what the nodes export. Every node exports the whole replicated state: max, not sum, over nodes.
groups:
  - name: stratavore-earlier-names
    rules:
      - record: stratavore_runners_total
        expr: label_replace(max by (state) (stratavore_runners), "status", "$1", "state", "(.+)")
      - record: stratavore_sessions_total
        expr: sum(max by (state) (stratavore_sessions))
  - name: stratavore-records
    rules:
      - record: resource:stratavore_capacity_used:ratio
        expr: max by (resource) (stratavore_host_capacity{kind="used"}) / (max by (resource) (stratavore_host_capacity{kind="total"}) > 0)
      - record: name:stratavore_project_tokens:rate5m
        expr: max by (name) (rate(stratavore_tokens_used_total{scope="project"}[5m]))
      - record: instance:stratavore_raft_sync_seconds:p99
        expr: histogram_quantile(0.99, sum by (instance, le) (rate(stratavore_raft_sync_seconds_bucket[5m])))
      - record: instance:stratavore_raft_entries_behind:max
        expr: scalar(max(stratavore_raft_committed_index)) - max by (instance) (stratavore_raft_last_applied_index)
  # docs/monitoring.md says what to do about each.
  - name: stratavore-alerts
    rules:
      - alert: StratavoreNodeDown
        expr: up{job="stratavore"} == 0
        for: 2m
        annotations:
          summary: "{{ $labels.instance }} does not answer; `stratavore cluster status` says what one more loss would mean"
      - alert: StratavoreNoLeader
        expr: max(stratavore_raft_is_leader) == 0
        for: 1m
        annotations:
          summary: "no node leads, so nothing can be launched or changed; `stratavore cluster status` says who is missing"
      - alert: StratavoreManyElections
        expr: max(delta(stratavore_raft_term[15m])) > 5
        annotations:
          summary: "the leader has changed more than five times in 15 minutes"
      - alert: StratavoreSlowDisk
        expr: instance:stratavore_raft_sync_seconds:p99 > 0.1
        for: 10m
        annotations:
          summary: "one in a hundred syncs of {{ $labels.instance }} takes more than 100 ms"
      - alert: StratavoreApplyDefect
        expr: increase(stratavore_raft_apply_defects_total[1h]) > 0
        annotations:
          summary: "{{ $labels.instance }} refused a command because of a defect in Stratavore"
      - alert: StratavoreHostDown
        expr: max by (host) (stratavore_host_up) == 0
        for: 5m
        annotations:
          summary: "host {{ $labels.host }} is not ready; `stratavore runners --state lost` shows what it had"
      - alert: StratavoreQueueStuck
        expr: max(stratavore_queue_length) > 0 unless sum(increase(stratavore_placements_total{result="placed"}[15m])) > 0
        for: 15m
        annotations:
          summary: "runners wait for a host, and none is placed; `stratavore explain RUNNER` says what would make one fit"
      - alert: StratavoreArchiveBehind
        expr: min_over_time(stratavore_store_unarchived_bytes[1h]) > 1e9
        annotations:
          summary: "the archive has lacked more than 1 GB of the sessions on {{ $labels.instance }} for an hour"
      - alert: StratavoreNodeQuarantined
        expr: stratavore_quarantined == 1
        for: 1m
        annotations:
          summary: "{{ $labels.instance }} serves nothing: its state is not the majority's, and no other node's has replaced it yet"
      - alert: StratavoreStateRebuilt
        expr: increase(stratavore_state_rebuilds_total[1h]) > 0
        annotations:
          summary: "{{ $labels.instance }} had another state than the majority and took theirs: look at its disk and its memory"
      - alert: StratavoreStateDisputed
        expr: stratavore_state_disputed == 1
        annotations:
          summary: "{{ $labels.instance }} sees states that differ, and no majority agrees"
      # Only the leader exports the figures of history, and none does without Postgres and RabbitMQ.
      - alert: StratavoreHistoryBacklog
        expr: max(stratavore_history_backlog_bytes / stratavore_history_backlog_bytes_max) >= 0.5
        annotations:
          summary: "half of the events that may wait do; at three quarters launches are refused. `stratavore health` says what they wait for"
      - alert: StratavoreHistoryHeld
        expr: max(stratavore_projection_held) == 1
        for: 5m
        annotations:
          summary: "nothing is written to Postgres for five minutes; `stratavore health database` says why"
      - alert: StratavoreProjectionLag
        expr: max(stratavore_projection_lag_seconds) > 300
        for: 1m
        annotations:
          summary: "Postgres is more than five minutes behind"
      - alert: StratavoreMessagesParked
        expr: max(stratavore_outbox_parked) > 0
        annotations:
          summary: "the broker keeps refusing messages; SELECT routing_key, last_error FROM outbox WHERE parked"
      - alert: StratavoreOutboxOld
        expr: max(stratavore_outbox_oldest_seconds) > 300
        for: 1m
        annotations:
          summary: "a message waits for more than five minutes; `stratavore health messaging` says why"
      - alert: StratavoreClockOff
        expr: stratavore_clock_off == 1
        for: 1m
        annotations:
          summary: "the clock of {{ $labels.instance }} is more than 5 s off the other voters'"
      - alert: StratavoreNotificationsFail
        expr: max(stratavore_notification_channels_failing) > 0
        for: 30m
        annotations:
          summary: "somebody's notifications have failed for half an hour; `stratavore notify list --all` says whose and why"
