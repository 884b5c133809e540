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
  # docs/guides/monitoring.md says what to do about each.
  - name: stratavore-alerts
    rules:
      - alert: StratavoreNodeDown
        expr: up{job="stratavore"} == 0
        for: 2m
        annotations:
          summary: "{{ $labels.instance }} does not answer; `stratavore cluster status` shows whether the cluster can survive another failure"
      - alert: StratavoreNoLeader
        expr: max(stratavore_raft_is_leader) == 0
        for: 1m
        annotations:
          summary: "the cluster has no leader, so nothing can be launched or changed; `stratavore cluster status` shows which nodes are missing"
      - alert: StratavoreManyElections
        expr: max(delta(stratavore_raft_term[15m])) > 5
        annotations:
          summary: "the leader has changed more than five times in 15 minutes"
      - alert: StratavoreSlowDisk
        expr: instance:stratavore_raft_sync_seconds:p99 > 0.1
        for: 10m
        annotations:
          summary: "over 1 % of the disk syncs on {{ $labels.instance }} take more than 100 ms"
      - alert: StratavoreApplyDefect
        expr: increase(stratavore_raft_apply_defects_total[1h]) > 0
        annotations:
          summary: "{{ $labels.instance }} refused a command because of a defect in Stratavore"
      - alert: StratavoreHostDown
        expr: max by (host) (stratavore_host_up) == 0
        for: 5m
        annotations:
          summary: "host {{ $labels.host }} is not ready; `stratavore runners --state lost` lists its runners"
      - alert: StratavoreQueueStuck
        expr: max(stratavore_queue_length) > 0 unless sum(increase(stratavore_placements_total{result="placed"}[15m])) > 0
        for: 15m
        annotations:
          summary: "runners are waiting for a host, and none has been placed; `stratavore explain RUNNER` shows why"
      - alert: StratavoreArchiveBehind
        expr: min_over_time(stratavore_store_unarchived_bytes[1h]) > 1e9
        annotations:
          summary: "for an hour, the archive has been missing more than 1 GB of the session data on {{ $labels.instance }}"
      - alert: StratavoreNodeQuarantined
        expr: stratavore_quarantined == 1
        for: 1m
        annotations:
          summary: "{{ $labels.instance }} is quarantined: its state differs from the majority's, and it has not copied theirs yet"
      - alert: StratavoreStateRebuilt
        expr: increase(stratavore_state_rebuilds_total[1h]) > 0
        annotations:
          summary: "{{ $labels.instance }} had a state that differed from the majority's, and has copied theirs; check its disk and memory"
      - alert: StratavoreStateDisputed
        expr: stratavore_state_disputed == 1
        annotations:
          summary: "{{ $labels.instance }} reports that the nodes' states differ, and no majority agrees on one"
      # Only the leader exports the figures of history, and none does without Postgres and RabbitMQ.
      - alert: StratavoreHistoryBacklog
        expr: max(stratavore_history_backlog_bytes / stratavore_history_backlog_bytes_max) >= 0.5
        annotations:
          summary: "the backlog of events is half full; launches are refused at three quarters. `stratavore health` shows the cause"
      - alert: StratavoreHistoryHeld
        expr: max(stratavore_projection_held) == 1
        for: 5m
        annotations:
          summary: "nothing has been written to Postgres for five minutes; `stratavore health database` says why"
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
          summary: "a message has been waiting for RabbitMQ for more than five minutes; `stratavore health messaging` says why"
      - alert: StratavoreClockOff
        expr: stratavore_clock_off == 1
        for: 1m
        annotations:
          summary: "the clock of {{ $labels.instance }} differs from the other voters' clocks by more than 5 s"
      - alert: StratavoreNotificationsFail
        expr: max(stratavore_notification_channels_failing) > 0
        for: 30m
        annotations:
          summary: "a user's notifications have been failing for half an hour; `stratavore notify list --all` says whose and why"
      - alert: StratavoreBackupAlarm
        expr: max(stratavore_backup_alarm) > 0
        for: 15m
        annotations:
          summary: "scheduled backups fail, or the newest is too old; `stratavore doctor` says why"
