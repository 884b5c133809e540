# Sends the alerts of rules.yaml to two topics of ntfy. Replace the URLs' host and topics, and put an access token into the file.
route:
  receiver: ntfy
  # One message for all hosts that are down, and not one for each.
  group_by: [alertname]
  group_wait: 30s
  repeat_interval: 12h
  routes:
    # The cluster takes no work, or cannot trust what it has.
    - matchers: ['alertname=~"StratavoreNoLeader|StratavoreStateDisputed|StratavoreNodeQuarantined|StratavoreHistoryBacklog"']
      receiver: ntfy-urgent
      group_wait: 0s
      repeat_interval: 1h

# Without a leader these follow, and say nothing new.
inhibit_rules:
  - source_matchers: ['alertname="StratavoreNoLeader"']
    target_matchers: ['alertname=~"StratavoreQueueStuck|StratavoreHostDown|StratavoreManyElections"']

receivers:
  - name: ntfy
    webhook_configs:
      # ntfy makes a title and a text of Alertmanager's JSON by this template.
      - url: "https://ntfy.example.org/farm-alerts?template=alertmanager"
        http_config: &login
          authorization: {credentials_file: /etc/prometheus/ntfy-token}
  - name: ntfy-urgent
    webhook_configs:
      - url: "https://ntfy.example.org/farm-urgent?template=alertmanager"
        http_config: *login
