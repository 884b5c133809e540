# A version instead of a server's map, and one value instead of each list.
workspace:
  services:
    postgres: {version: "16.4", extensions: postgis, options: -N50}
    mysql: "8.0"
    redis: latest
    valkey: "9"
checks:
  commands: make test
  not_run: browser tests
  waived: browser tests
  port: true
preview:
  command: npm run dev
  port: 5173
  prepare: |
    npm run migrate
    npm run seed
