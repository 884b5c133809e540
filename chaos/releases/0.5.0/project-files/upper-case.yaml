# Every key in upper case.
PROJECT:
  NAME: shop
  DESCRIPTION: The café's web shop
QUOTAS:
  MAX_RUNNERS: 3
  MAX_CPU: 4
  MAX_MEMORY: 4G
  MAX_TOKENS_PER_DAY: 500000
  MAX_COST_PER_TASK: 25
CLAUDE:
  MODEL: sonnet
  MAX_TOKENS: 4096
WORKSPACE:
  CARRY:
    - .env
    - data/*.db
  SETUP:
    - pip install -r requirements.txt
    - cd web && npm ci
  INPUTS:
    - package-lock.json
    - packages/*/package.json
  REFRESH: npm run generate
  SECRETS:
    - NPM_TOKEN
  TIMEOUT: 20m
  SERVICES:
    FILES:
      - compose.yaml
      - compose.test.yaml
    ONLY:
      - db
      - cache
  DEVCONTAINER: .devcontainer/web/devcontainer.json
  TOOLS:
    NODE: "22"
    PYTHON: "3.13"
    GO: "1.24.2"
    JAVA: "21"
    RUBY: "3.3"
    RUST: "1.85"
  ENV:
    TZ: UTC
    PYTHONPATH: ${WORKSPACE}/src
  PACKAGES:
    - libpq-dev
    - g++
  REGISTRIES:
    - TYPE: npm
      URL: https://npm.example.com/
      SCOPE: "@acme"
      SECRET: ACME_PASSWORD
      USER: ci
    - TYPE: pypi
      URL: https://python.example.com/simple
    - TYPE: pypi-extra
      URL: https://wheels.example.com/simple
    - TYPE: cargo
      URL: sparse+https://cargo.example.com/index/
      SCOPE: acme
  CA_FILE: certs/company.crt
CHECKS:
  COMMANDS:
    - npm test
    - NAME: web tests
      DIR: web
      RUN: npm run e2e
      PATHS:
        - web
        - "**/*.proto"
      JUNIT:
        - reports/*.xml
  ROUNDS: 5
  TIMEOUT: 90s
  PROTECT:
    - scripts/check.sh
    - ./fixtures/
  TESTS:
    - "qa/**/*.py"
    - "!qa/tools/**"
  KNOWN_FAILURES:
    - tests/test_mail.py::test_send
    - cart > is empty
  UNCHECKED:
    - mobile
    - ./tools/
PREVIEW:
  COMMAND: npm run dev
  PORT: 5173
  HOST: shop.test
  SECRETS:
    - PAYMENT_TEST_KEY
  IDLE: 30m
  TIMEOUT: 5m
