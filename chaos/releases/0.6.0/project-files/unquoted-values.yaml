# Values that YAML could read as numbers or truth values.
workspace:
  services:
    postgres: {version: 16, password: 0123, port: "5433"}
    mysql: {version: 8.0, password: 1234, root_password: 1.10}
    redis: 7.2
    valkey: true
checks:
  commands: make test
  port: off
preview:
  note: 1234
  servers:
    web: {command: npm start, port: "3000"}
