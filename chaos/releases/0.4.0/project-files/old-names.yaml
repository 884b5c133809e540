# Old and unknown keys, which are accepted with a warning.
project:
  name: shop
  owner: web-team
quotas:
  max_concurrent_runners: 3
  max_memory_mb: 2048
  max_cpu_percent: 80
claude:
  temperature: 0.7
  top_p: 1
notes:
  - An unknown section is ignored.
