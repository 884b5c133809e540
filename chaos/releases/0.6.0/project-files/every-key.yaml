# Every key that release 0.6.0 added, in its usual form.
workspace:
  services:
    postgres:
      version: "16"
      port: 5433
      user: app
      password: test
      database: app_test
      extensions:
        - vector
        - pg_trgm
      options:
        - -c
        - max_connections=200
    mysql:
      version: "8.4"
      port: 3307
      user: shop
      password: test
      root_password: root
      database:
        - shop
        - shop_test
      options:
        - --sql-mode=ANSI
    redis:
      version: "7"
      port: 6380
      password: test
      options:
        - --maxmemory
        - 64mb
    valkey:
      version: "9"
    file: compose.yaml
    only:
      - search
checks:
  commands:
    - npm test
  not_run:
    - suite: ci.yml, job e2e
      reason: needs Docker
    - suite: ci.yml, job mobile
  waived:
    - ci.yml, job e2e
  port: false
preview:
  prepare:
    - python manage.py migrate
    - python manage.py loaddata demo
  note: Log in as demo with the password demo.
  servers:
    web:
      command: npm run dev
      dir: web
      port: 5173
      host: shop.test
    api:
      command: python manage.py runserver $PORT
      port: 8000
