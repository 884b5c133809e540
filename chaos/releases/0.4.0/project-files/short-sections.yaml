# A section that is one value, and keys that are written as paths.
project.name: 007
quotas.max_cpu: 500m
quotas.max_memory: 2048
claude.model: opus
workspace:
  services: compose.yaml
checks: make test
