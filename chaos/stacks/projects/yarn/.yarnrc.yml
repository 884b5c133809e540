npmRegistryServer: https://listed.test/npm
httpsCaFilePath: /opt/tools/ca.pem
enableTelemetry: false
