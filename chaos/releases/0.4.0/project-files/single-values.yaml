# One value where a list is allowed, and amounts with fractions.
quotas: {max_runners: "3", max_cpu: 0.5, max_memory: 1.5GiB, max_tokens_per_day: 2.5M}
claude: {max_tokens: 4k}
workspace:
  timeout: 1h 30m
  services: {file: ./compose.yaml, only: "db, cache queue"}
checks:
  commands: make test
  rounds: "0"
  timeout: 2 minutes
  protect: /Makefile
  tests: "qa/*.sh"
