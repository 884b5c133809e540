# Ranges in the syntax of npm, Python and Bundler.
workspace:
  tools:
    node: ^20.11 || 22.x
    python: ">=3.11, <3.14"
    go: v1.24
    java: 17 - 21
    ruby: ~> 3.2
    rust: "*"
