# The new keys without values.
quotas:
  max_cost_per_task:
workspace:
  setup: []
  tools:
  env:
  packages:
  registries:
  ca_file:
checks:
  known_failures:
  unchecked:
preview:
