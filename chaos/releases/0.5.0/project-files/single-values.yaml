# A single value where a list is usual, and numbers as text.
quotas:
  max_cost_per_task: $2.50
workspace:
  packages: libpq-dev, jq curl
  services:
    file: compose.yaml
checks:
  commands:
    - {run: pytest, paths: api, junit: report.xml}
  known_failures: tests/test_mail.py::test_send
  unchecked: mobile
preview:
  command: npm run dev
  port: "8080"
  host: Shop.Test
  secrets: PAYMENT_TEST_KEY
