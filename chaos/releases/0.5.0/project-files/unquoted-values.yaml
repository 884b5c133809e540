# Values that YAML would read as numbers, booleans or null.
quotas:
  max_cost_per_task: 0.5
workspace:
  tools: {node: 22, python: 3.10, go: 1.20}
  env:
    CI: true
    WORKERS: 4
    RATIO: 1.50
    EMPTY:
    mixedCase: kept
