# Capital letters, aliases, and a server's name with a hyphen.
Workspace:
  Services:
    PostgreSQL: {Version: "15", User: App, Databases: [one, two]}
    REDIS: "7"
Checks:
  Commands: make test
  Not-Run:
    - {Suite: End to end, Reason: needs a browser}
    - load tests
  WAIVED: [end to end]
  Port: "No"
Preview:
  Prepare: [make seed]
  Note: The café is open.
  Servers:
    Web: {Command: npm run dev, Port: 5173, Dir: ./site/}
    my-api: {command: npm start, port: 3000, host: API.test}
