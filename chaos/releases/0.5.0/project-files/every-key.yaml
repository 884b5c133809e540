# Every key in its usual form.
project:
  name: shop
  description: The café's web shop
quotas:
  max_runners: 3
  max_cpu: 4
  max_memory: 4G
  max_tokens_per_day: 500000
  max_cost_per_task: 25
claude:
  model: sonnet
  max_tokens: 4096
workspace:
  carry:
    - .env
    - data/*.db
  setup:
    - pip install -r requirements.txt
    - cd web && npm ci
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
  tools:
    node: "22"
    python: "3.13"
    go: "1.24.2"
    java: "21"
    ruby: "3.3"
    rust: "1.85"
  env:
    TZ: UTC
    PYTHONPATH: ${WORKSPACE}/src
  packages:
    - libpq-dev
    - g++
  registries:
    - type: npm
      url: https://npm.example.com/
      scope: "@acme"
      secret: ACME_PASSWORD
      user: ci
    - type: pypi
      url: https://python.example.com/simple
    - type: pypi-extra
      url: https://wheels.example.com/simple
    - type: cargo
      url: sparse+https://cargo.example.com/index/
      scope: acme
  ca_file: certs/company.crt
checks:
  commands:
    - npm test
    - name: web tests
      dir: web
      run: npm run e2e
      paths:
        - web
        - "**/*.proto"
      junit:
        - reports/*.xml
  rounds: 5
  timeout: 90s
  protect:
    - scripts/check.sh
    - ./fixtures/
  tests:
    - "qa/**/*.py"
    - "!qa/tools/**"
  known_failures:
    - tests/test_mail.py::test_send
    - cart > is empty
  unchecked:
    - mobile
    - ./tools/
preview:
  command: npm run dev
  port: 5173
  host: shop.test
  secrets:
    - PAYMENT_TEST_KEY
  idle: 30m
  timeout: 5m
