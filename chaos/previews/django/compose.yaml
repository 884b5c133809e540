services:
  db:
    image: listed.test/postgres:1
    ports: ["5432:5432"]
    healthcheck:
      test: pg_isready -h 127.0.0.1 -U postgres
      interval: 200ms
      retries: 300
