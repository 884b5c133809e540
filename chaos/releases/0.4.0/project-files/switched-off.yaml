# Values that switch something off. An empty list of inputs differs from none, which stands for the usual lock files.
project: {name: "", description: " "}
quotas: {max_runners: none, max_cpu: unlimited, max_memory: None, max_tokens_per_day: UNLIMITED}
workspace: {carry: [], setup: "", inputs: [], refresh: " ", secrets: []}
checks: []
