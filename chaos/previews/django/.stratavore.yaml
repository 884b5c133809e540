# The test mounts Django and the files of the PostgreSQL image on the host.
workspace:
  setup: docker import -c 'CMD ["start-postgres"]' -c 'VOLUME /data' $(find /opt/registry -size +5M) listed.test/postgres:1
  services: compose.yaml
preview:
  command: sh start.sh
  port: 8000
