# The test mounts Vite on the host.
workspace:
  setup: mkdir -p node_modules && ln -sfn /opt/page/node_modules/vite node_modules/vite
preview:
  command: node node_modules/vite/bin/vite.js --port $PORT
  port: 5173
