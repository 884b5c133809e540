# Every key with a capital letter, and with hyphens instead of underscores.
Project:
  Name: shop
  Description: The café's web shop
Quotas:
  Max-runners: 3
  Max-cpu: 4
  Max-memory: 4G
  Max-tokens-per-day: 500000
Claude:
  Model: sonnet
  Max-tokens: 4096
Workspace:
  Carry:
    - .env
    - data/*.db
  Setup: npm ci
  Inputs:
    - package-lock.json
    - packages/*/package.json
  Refresh: npm run generate
  Secrets:
    - NPM_TOKEN
  Timeout: 20m
  Services:
    Files:
      - compose.yaml
      - compose.test.yaml
    Only:
      - db
      - cache
  Devcontainer: .devcontainer/web/devcontainer.json
Checks:
  Commands:
    - npm test
    - npm run lint
  Rounds: 5
  Timeout: 90s
  Protect:
    - scripts/check.sh
    - ./fixtures/
  Tests:
    - "qa/**/*.py"
    - "!qa/tools/**"
