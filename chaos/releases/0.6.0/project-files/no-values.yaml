# Keys without values.
workspace:
  services:
    postgres:
    mysql: {}
    redis:
      version:
      port:
      password:
      options:
checks:
  commands: make test
  not_run:
  waived:
  port:
preview:
  command: npm start
  port: 3000
  servers:
  prepare:
  note:
