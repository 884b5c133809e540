#!/bin/sh
set -eu
export PATH="/opt/django/bin:$PATH" DJANGO_SETTINGS_MODULE=shop.settings
python -m django migrate
DJANGO_SUPERUSER_PASSWORD=made-up python -m django createsuperuser --noinput --username ada --email ada@example.invalid
exec python -m django runserver --noreload "$PORT"
