# Every key in upper case.
PROJECT:
  NAME: shop
  DESCRIPTION: The café's web shop
QUOTAS:
  MAX_RUNNERS: 3
  MAX_CPU: 4
  MAX_MEMORY: 4g
  MAX_TOKENS_PER_DAY: 500000
CLAUDE:
  MODEL: sonnet
  MAX_TOKENS: 4096
WORKSPACE:
  CARRY:
    - .env
    - data/*.db
  SETUP: npm ci
  INPUTS:
    - package-lock.json
    - packages/*/package.json
  REFRESH: npm run generate
  SECRETS:
    - NPM_TOKEN
  TIMEOUT: 20M
  SERVICES:
    FILES:
      - compose.yaml
      - compose.test.yaml
    ONLY:
      - db
      - cache
  DEVCONTAINER: .devcontainer/web/devcontainer.json
CHECKS:
  COMMANDS:
    - npm test
    - npm run lint
  ROUNDS: 5
  TIMEOUT: 90S
  PROTECT:
    - scripts/check.sh
    - ./fixtures/
  TESTS:
    - "qa/**/*.py"
    - "!qa/tools/**"
