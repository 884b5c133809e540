rule_files:
  - rules.yaml
evaluation_interval: 1m
tests:
  - interval: 1m
    input_series:
      # Three nodes, one of them a step behind.
      - series: stratavore_runners{state="running", instance="a"}
        values: 4 4 4
      - series: stratavore_runners{state="running", instance="b"}
        values: 4 4 4
      - series: stratavore_runners{state="running", instance="c"}
        values: 3 3 4
      - series: stratavore_runners{state="paused", instance="a"}
        values: 0 0 1
    promql_expr_test:
      - expr: stratavore_runners_total{status="running"}
        eval_time: 1m
        exp_samples:
          - labels: stratavore_runners_total{state="running", status="running"}
            value: 4
      - expr: stratavore_runners_total{status="paused"}
        eval_time: 2m
        exp_samples:
          - labels: stratavore_runners_total{state="paused", status="paused"}
            value: 1
  - interval: 1m
    input_series:
      - series: stratavore_quarantined{instance="a"}
        values: 0 1 1 1
      - series: stratavore_quarantined{instance="b"}
        values: 0 0 0 0
      - series: stratavore_clock_off{instance="b"}
        values: 1 1 0 0
    alert_rule_test:
      - eval_time: 3m
        alertname: StratavoreNodeQuarantined
        exp_alerts:
          - exp_labels:
              instance: a
            exp_annotations:
              summary: "a is quarantined: its state differs from the majority's, and it has not copied theirs yet"
      - eval_time: 1m
        alertname: StratavoreClockOff
        exp_alerts:
          - exp_labels:
              instance: b
            exp_annotations:
              summary: "the clock of b differs from the other voters' clocks by more than 5 s"
      - eval_time: 3m
        alertname: StratavoreClockOff
        exp_alerts: []
  - interval: 1m
    input_series:
      - series: stratavore_projection_held{instance="a"}
        values: 1x7
      - series: stratavore_projection_lag_seconds{instance="a"}
        values: 0 400 400 400 0 0 0 0
      - series: stratavore_outbox_parked{instance="a"}
        values: 0 2 0 0 0 0 0 0
      - series: stratavore_outbox_oldest_seconds{instance="a"}
        values: 0 0 400 400 0 0 0 0
      - series: stratavore_history_backlog_bytes{instance="a"}
        values: 10 10 60 60 10 10 10 10
      - series: stratavore_history_backlog_bytes_max{instance="a"}
        values: 100x7
    alert_rule_test:
      - eval_time: 1m
        alertname: StratavoreHistoryBacklog
        exp_alerts: []
      - eval_time: 3m
        alertname: StratavoreHistoryBacklog
        exp_alerts:
          - exp_annotations:
              summary: "the backlog of events is half full; launches are refused at three quarters. `stratavore health` shows the cause"
      - eval_time: 4m
        alertname: StratavoreHistoryHeld
        exp_alerts: []
      - eval_time: 6m
        alertname: StratavoreHistoryHeld
        exp_alerts:
          - exp_annotations:
              summary: "nothing has been written to Postgres for five minutes; `stratavore health database` says why"
      - eval_time: 3m
        alertname: StratavoreProjectionLag
        exp_alerts:
          - exp_annotations:
              summary: "Postgres is more than five minutes behind"
      - eval_time: 1m
        alertname: StratavoreMessagesParked
        exp_alerts:
          - exp_annotations:
              summary: "the broker keeps refusing messages; SELECT routing_key, last_error FROM outbox WHERE parked"
      - eval_time: 3m
        alertname: StratavoreOutboxOld
        exp_alerts:
          - exp_annotations:
              summary: "a message has been waiting for RabbitMQ for more than five minutes; `stratavore health messaging` says why"
      - eval_time: 5m
        alertname: StratavoreOutboxOld
        exp_alerts: []
  - interval: 1m
    input_series:
      - series: up{job="stratavore", instance="a"}
        values: 1 0x5
      - series: stratavore_raft_is_leader{instance="b"}
        values: 1 0 0 0 1
      - series: stratavore_raft_is_leader{instance="c"}
        values: 0x4
      - series: stratavore_raft_term{instance="b"}
        values: 1x20 2+1x10
      - series: stratavore_raft_apply_defects_total{instance="a"}
        values: 0 0 1
      - series: stratavore_host_up{host="h", instance="b"}
        values: 0x9
      - series: stratavore_host_up{host="h", instance="c"}
        values: 1 1 0x7
      - series: stratavore_raft_sync_seconds_bucket{instance="a", le="0.1"}
        values: 0+90x15
      - series: stratavore_raft_sync_seconds_bucket{instance="a", le="1"}
        values: 0+100x15
      - series: stratavore_raft_sync_seconds_bucket{instance="a", le="+Inf"}
        values: 0+100x15
      - series: stratavore_queue_length{instance="b"}
        values: 3x70
      - series: stratavore_placements_total{instance="b", result="placed"}
        values: 0+1x30 30x40
      - series: stratavore_store_unarchived_bytes{instance="a"}
        values: 0 2000000000x70
    alert_rule_test:
      - eval_time: 2m
        alertname: StratavoreNodeDown
        exp_alerts: []
      - eval_time: 3m
        alertname: StratavoreNodeDown
        exp_alerts:
          - exp_labels: {instance: a, job: stratavore}
            exp_annotations:
              summary: "a does not answer; `stratavore cluster status` shows whether the cluster can survive another failure"
      - eval_time: 3m
        alertname: StratavoreNoLeader
        exp_alerts:
          - exp_labels: {}
            exp_annotations:
              summary: "the cluster has no leader, so nothing can be launched or changed; `stratavore cluster status` shows which nodes are missing"
      - eval_time: 4m
        alertname: StratavoreNoLeader
        exp_alerts: []
      - eval_time: 22m
        alertname: StratavoreManyElections
        exp_alerts: []
      - eval_time: 30m
        alertname: StratavoreManyElections
        exp_alerts:
          - exp_labels: {}
            exp_annotations:
              summary: "the leader has changed more than five times in 15 minutes"
      - eval_time: 1m
        alertname: StratavoreApplyDefect
        exp_alerts: []
      - eval_time: 2m
        alertname: StratavoreApplyDefect
        exp_alerts:
          - exp_labels: {instance: a}
            exp_annotations:
              summary: "a refused a command because of a defect in Stratavore"
      - eval_time: 6m
        alertname: StratavoreHostDown
        exp_alerts: []
      - eval_time: 7m
        alertname: StratavoreHostDown
        exp_alerts:
          - exp_labels: {host: h}
            exp_annotations:
              summary: "host h is not ready; `stratavore runners --state lost` lists its runners"
      - eval_time: 5m
        alertname: StratavoreSlowDisk
        exp_alerts: []
      - eval_time: 14m
        alertname: StratavoreSlowDisk
        exp_alerts:
          - exp_labels: {instance: a}
            exp_annotations:
              summary: "over 1 % of the disk syncs on a take more than 100 ms"
      - eval_time: 40m
        alertname: StratavoreQueueStuck
        exp_alerts: []
      - eval_time: 65m
        alertname: StratavoreQueueStuck
        exp_alerts:
          - exp_labels: {}
            exp_annotations:
              summary: "runners are waiting for a host, and none has been placed; `stratavore explain RUNNER` shows why"
      - eval_time: 50m
        alertname: StratavoreArchiveBehind
        exp_alerts: []
      - eval_time: 65m
        alertname: StratavoreArchiveBehind
        exp_alerts:
          - exp_labels: {instance: a}
            exp_annotations:
              summary: "for an hour, the archive has been missing more than 1 GB of the session data on a"
  - interval: 1m
    input_series:
      # The leader changes while backups fail.
      - series: stratavore_backup_alarm{instance="a"}
        values: 1x9 0x20
      - series: stratavore_backup_alarm{instance="b"}
        values: 0x9 1x10 0x9
    alert_rule_test:
      - eval_time: 10m
        alertname: StratavoreBackupAlarm
        exp_alerts: []
      - eval_time: 18m
        alertname: StratavoreBackupAlarm
        exp_alerts:
          - exp_labels: {}
            exp_annotations:
              summary: "scheduled backups fail, or the newest is too old; `stratavore doctor` says why"
      - eval_time: 25m
        alertname: StratavoreBackupAlarm
        exp_alerts: []
