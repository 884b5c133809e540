# A section that is a list, commands of several lines, anchors and a merge key.
---
x-shared: &shared
  timeout: 5min
project:
  description: |
    Two
    lines
quotas: {max_cpu: 80%, max_memory: 512 MB, max_tokens_per_day: 100K}
workspace:
  <<: *shared
  setup: |
    npm ci
    npm run build
  refresh: &generate npm run generate
  services: [./compose.yaml, dev\compose.yaml]
checks:
  - *generate
  - |
    cd web
    npm test
  - >-
    cargo test
    --workspace
  - '! grep -r "TODO: now" src'
  - [make lint, make doc]
  -
...
