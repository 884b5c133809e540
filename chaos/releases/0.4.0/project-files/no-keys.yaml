# Every section without keys.
project:
quotas: {}
claude: ~
workspace: null
checks:
