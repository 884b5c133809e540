# Every key in its usual form.
project:
  name: shop
  description: The café's web shop
quotas:
  max_runners: 3
  max_cpu: 4
  max_memory: 4G
  max_tokens_per_day: 500000
claude:
  model: sonnet
  max_tokens: 4096
workspace:
  carry:
    - .env
    - data/*.db
  setup: npm ci
  inputs:
    - package-lock.json
    - packages/*/package.json
  refresh: npm run generate
  secrets:
    - NPM_TOKEN
  timeout: 20m
  services:
    files:
      - compose.yaml
      - compose.test.yaml
    only:
      - db
      - cache
  devcontainer: .devcontainer/web/devcontainer.json
checks:
  commands:
    - npm test
    - npm run lint
  rounds: 5
  timeout: 90s
  protect:
    - scripts/check.sh
    - ./fixtures/
  tests:
    - "qa/**/*.py"
    - "!qa/tools/**"
