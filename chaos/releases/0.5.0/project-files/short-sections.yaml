# Checks directly below their section, the aliases of their keys, and a preview with its defaults.
checks:
  - pytest
  - {command: npm test, directory: ./web app/}
  - {run: make lint, dir: .}
preview:
  command: |
    ./manage.py migrate
    ./manage.py runserver $PORT
  port: 8000
