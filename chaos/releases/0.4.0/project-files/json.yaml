{
  "project": {"name": "shop"},
  "quotas": {"max_runners": 3},
  "workspace": {"setup": "npm ci", "carry": [".env"]},
  "checks": {"commands": ["npm test"], "rounds": 20}
}
