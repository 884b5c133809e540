# The first group: names of earlier releases. As scraped gauges they would break the naming rules (`_total` is for counters), so they
# are recorded from what the nodes export. Every node exports the whole replicated state: max, not sum, over nodes.
groups:
  - name: stratavore-earlier-names
    rules:
      - record: stratavore_runners_total
        expr: label_replace(max by (state) (stratavore_runners), "status", "$1", "state", "(.+)")
      - record: stratavore_sessions_total
        expr: sum(max by (state) (stratavore_sessions))
  - name: stratavore-alerts
    rules:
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
