# US dollars for a million tokens. A cluster uses this list until `stratavore prices set FILE` gives it another.
# docs/concepts/budgets.md explains the keys. A name also stands for its dated versions, such as claude-haiku-4-5-20251001.
#
# These are the providers' list prices and context windows as the package litellm 1.116.0 (MIT) records them. gpt-6.3-astra and
# Gemini 3.6 to 3.8 Flash are from the package genai-prices 0.4.2 (MIT), and fast mode of Opus 4.6, 4.8 and 5.6 from the cost
# that Claude Code reports. Gemini's searches are not charged.
date: 2027-01-04
models:
  claude-fable-5-2: {input: 8, output: 40, cache_read: 0.2, cache_write: 10, cache_write_1h: 16, web_search: 0.01, tiers: {fast: 2, us: 1.1}, context_window: 1000000}
  claude-fable-5-1: {input: 10, output: 50, cache_read: 0.25, cache_write: 12.5, cache_write_1h: 20, web_search: 0.01, tiers: {us: 1.1}, context_window: 1000000}
  claude-fable-5: {input: 10, output: 50, cache_read: 1, cache_write: 12.5, cache_write_1h: 20, web_search: 0.01, tiers: {us: 1.1}, context_window: 1000000}
  claude-mythos-5-2: {input: 8, output: 40, cache_read: 0.2, cache_write: 10, cache_write_1h: 16, web_search: 0.01, tiers: {fast: 2, us: 1.1}, context_window: 1000000}
  claude-mythos-5-1: {input: 10, output: 50, cache_read: 0.25, cache_write: 12.5, cache_write_1h: 20, web_search: 0.01, tiers: {us: 1.1}, context_window: 1000000}
  claude-mythos-5: {input: 10, output: 50, cache_read: 1, cache_write: 12.5, cache_write_1h: 20, web_search: 0.01, tiers: {us: 1.1}, context_window: 1000000}
  claude-opus-5-6: {input: 4, output: 20, cache_read: 0.2, cache_write: 5, cache_write_1h: 8, web_search: 0.01, tiers: {fast: 2, us: 1.1}, context_window: 1000000}
  claude-opus-5-5: {input: 4, output: 20, cache_read: 0.2, cache_write: 5, cache_write_1h: 8, web_search: 0.01, tiers: {fast: 2, us: 1.1}, context_window: 1000000}
  claude-opus-5: {input: 5, output: 25, cache_read: 0.5, cache_write: 6.25, cache_write_1h: 10, web_search: 0.01, tiers: {fast: 2, us: 1.1}, context_window: 1000000}
  claude-opus-4-8: {input: 5, output: 25, cache_read: 0.5, cache_write: 6.25, cache_write_1h: 10, web_search: 0.01, tiers: {fast: 2, us: 1.1}, context_window: 1000000}
  claude-opus-4-7: {input: 5, output: 25, cache_read: 0.5, cache_write: 6.25, cache_write_1h: 10, web_search: 0.01, tiers: {us: 1.1}, context_window: 1000000}
  claude-opus-4-6: {input: 5, output: 25, cache_read: 0.5, cache_write: 6.25, cache_write_1h: 10, web_search: 0.01, tiers: {fast: 6, us: 1.1}, context_window: 1000000}
  claude-opus-4-5: {input: 5, output: 25, cache_read: 0.5, cache_write: 6.25, cache_write_1h: 10, web_search: 0.01, tiers: {us: 1.1}, context_window: 200000}
  claude-sonnet-5-6: {input: 2, output: 10, cache_read: 0.1, cache_write: 2.5, cache_write_1h: 4, web_search: 0.01, tiers: {us: 1.1}, context_window: 1000000}
  claude-sonnet-5-5: {input: 2, output: 10, cache_read: 0.1, cache_write: 2.5, cache_write_1h: 4, web_search: 0.01, tiers: {us: 1.1}, context_window: 1000000}
  claude-sonnet-5: {input: 2, output: 10, cache_read: 0.2, cache_write: 2.5, cache_write_1h: 4, web_search: 0.01, tiers: {us: 1.1}, context_window: 1000000}
  claude-sonnet-4-6: {input: 3, output: 15, cache_read: 0.3, cache_write: 3.75, cache_write_1h: 6, web_search: 0.01, tiers: {us: 1.1}, context_window: 1000000}
  claude-sonnet-4-5: {input: 3, output: 15, cache_read: 0.3, cache_write: 3.75, cache_write_1h: 6, web_search: 0.01, tiers: {us: 1.1}, context_window: 200000}
  claude-haiku-5-5: {input: 0.1, output: 0.5, cache_read: 0.01, cache_write: 0.125, cache_write_1h: 0.2, web_search: 0.01, tiers: {us: 1.1}, long: {above: 100000, input: 5, output: 5}, context_window: 1000000}
  claude-haiku-4-5: {input: 1, output: 5, cache_read: 0.1, cache_write: 1.25, cache_write_1h: 2, tiers: {us: 1.1}, context_window: 200000}
  gpt-6.3-astra: {input: 8, output: 40, cache_read: 0.4, cache_write: 10, cache_write_1h: 16, web_search: 0.01, tiers: {priority: 2}, long: {above: 272000, input: 2, output: 1.5}, context_window: 922000}
  gpt-6.2-astra: {input: 8, output: 40, cache_read: 0.4, cache_write: 10, cache_write_1h: 20, web_search: 0.01, tiers: {priority: 2, ultrafast: 3}, long: {above: 272000, input: 2, output: 1.5}, context_window: 922000}
  gpt-6.2-sol: {input: 2, output: 10, cache_read: 0.1, cache_write: 2.5, cache_write_1h: 5, web_search: 0.01, tiers: {priority: 2, ultrafast: 3}, long: {above: 272000, input: 2, output: 1.5}, context_window: 922000}
  gpt-6.1-sol: {input: 2, output: 10, cache_read: 0.1, cache_write: 2.5, cache_write_1h: 5, web_search: 0.01, tiers: {flex: 0.5, priority: 2, ultrafast: 6}, long: {above: 272000, input: 2, output: 1.5}, context_window: 922000}
  gpt-6.1-terra: {input: 1, output: 5, cache_read: 0.05, cache_write: 1.25, cache_write_1h: 2.5, web_search: 0.01, tiers: {flex: 0.5, priority: 2}, long: {above: 272000, input: 2, output: 1.5}, context_window: 922000}
  gpt-6-astra: {input: 10, output: 50, cache_read: 1, cache_write: 12.5, cache_write_1h: 25, web_search: 0.01, tiers: {flex: 0.5, priority: 2, ultrafast: 6}, long: {above: 272000, input: 2, output: 1.5}, context_window: 922000}
  gpt-6-sol: {input: 2, output: 10, cache_read: 0.2, cache_write: 2.5, cache_write_1h: 5, web_search: 0.01, tiers: {flex: 0.5, priority: 2}, long: {above: 272000, input: 2, output: 1.5}, context_window: 922000}
  gpt-6-luna: {input: 0.1, output: 0.5, cache_read: 0.01, cache_write: 0.125, cache_write_1h: 0.25, web_search: 0.01, tiers: {flex: 0.5, priority: 2}, long: {above: 272000, input: 2, output: 1.5}, context_window: 922000}
  gpt-daybreak-blue-latest: {input: 5, output: 30, cache_read: 0.5, cache_write: 6.25, long: {above: 272000, input: 2, output: 1.5}, context_window: 922000}
  gpt-daybreak-red-latest: {input: 12.5, output: 75, cache_read: 1.25, cache_write: 15.625, long: {above: 272000, input: 2, output: 1.5}, context_window: 272000}
  gpt-5.6: {input: 5, output: 30, cache_read: 0.5, cache_write: 6.25, cache_write_1h: 12.5, web_search: 0.01, tiers: {flex: 0.5, priority: 2}, long: {above: 272000, input: 2, output: 1.5}, context_window: 922000}
  gpt-5.6-sol: {input: 5, output: 30, cache_read: 0.5, cache_write: 6.25, cache_write_1h: 12.5, web_search: 0.01, tiers: {flex: 0.5, priority: 2}, long: {above: 272000, input: 2, output: 1.5}, context_window: 922000}
  gpt-5.6-terra: {input: 2, output: 12, cache_read: 0.2, cache_write: 2.5, cache_write_1h: 5, web_search: 0.01, tiers: {flex: 0.5, priority: 2}, long: {above: 272000, input: 2, output: 1.5}, context_window: 922000}
  gpt-5.6-luna: {input: 0.2, output: 1.2, cache_read: 0.02, cache_write: 0.25, cache_write_1h: 0.5, web_search: 0.01, tiers: {flex: 0.5, priority: 2}, long: {above: 272000, input: 2, output: 1.5}, context_window: 922000}
  gpt-5.5: {input: 5, output: 30, cache_read: 0.5, web_search: 0.01, tiers: {flex: 0.5, priority: 2.5}, long: {above: 272000, input: 2, output: 1.5}, context_window: 1050000}
  gpt-5.4: {input: 2.5, output: 15, cache_read: 0.25, tiers: {flex: 0.5, priority: 2}, long: {above: 272000, input: 2, output: 1.5}, context_window: 1050000}
  gpt-5.4-mini: {input: 0.75, output: 4.5, cache_read: 0.075, web_search: 0.01, tiers: {flex: 0.5, priority: 2}, context_window: 272000}
  gpt-5.4-nano: {input: 0.2, output: 1.25, cache_read: 0.02, web_search: 0.01, tiers: {flex: 0.5}, context_window: 272000}
  gpt-5.3-codex: {input: 1.75, output: 14, cache_read: 0.175, web_search: 0.01, tiers: {priority: 2}, context_window: 272000}
  gpt-5.2: {input: 1.75, output: 14, cache_read: 0.175, web_search: 0.01, tiers: {flex: 0.5, priority: 2}, context_window: 272000}
  gpt-5.1: {input: 1.25, output: 10, cache_read: 0.125, web_search: 0.01, tiers: {flex: 0.5, priority: 2}, context_window: 272000}
  gpt-4.1: {input: 2, output: 8, cache_read: 0.5, web_search: 0.025, tiers: {priority: 1.75}, context_window: 1047576}
  gpt-4.1-mini: {input: 0.4, output: 1.6, cache_read: 0.1, web_search: 0.025, tiers: {priority: 1.75}, context_window: 1047576}
  gpt-4o: {input: 2.5, output: 10, cache_read: 1.25, tiers: {priority: 1.7}, context_window: 128000}
  gpt-4o-mini: {input: 0.15, output: 0.6, cache_read: 0.075, web_search: 0.025, tiers: {priority: 1.667}, context_window: 128000}
  text-embedding-3-large: {input: 0.13, output: 0, context_window: 8191}
  text-embedding-3-small: {input: 0.02, output: 0, context_window: 8191}
  gemini-4-argon: {input: 4, output: 20, cache_read: 0.2, tiers: {flex: 0.5, priority: 1.8}, context_window: 1048576}
  gemini-4-carbon: {input: 4, output: 20, cache_read: 0.2, tiers: {flex: 0.5, priority: 1.8}, context_window: 1048576}
  gemini-4-neon: {input: 3, output: 15, cache_read: 0.15, tiers: {flex: 0.5, priority: 1.8}, context_window: 1048576}
  gemini-4-hydrogen: {input: 1.5, output: 7.5, cache_read: 0.075, tiers: {flex: 0.5, priority: 1.8}, context_window: 1048576}
  gemini-3.8-flash: {input: 1.5, output: 7.5, cache_read: 0.15, tiers: {flex: 0.5, priority: 1.8}, context_window: 1048576}
  gemini-3.7-flash: {input: 1.5, output: 7.5, cache_read: 0.15, tiers: {flex: 0.5, priority: 1.8}, context_window: 1048576}
  gemini-3.6-flash: {input: 1.5, output: 7.5, cache_read: 0.15, tiers: {flex: 0.5, priority: 1.8}, context_window: 1048576}
  gemini-3.5-flash: {input: 1.5, output: 9, cache_read: 0.15, tiers: {flex: 0.5, priority: 1.8}, context_window: 1048576}
  gemini-3.5-flash-lite: {input: 0.3, output: 2.5, cache_read: 0.03, tiers: {flex: 0.5, priority: 1.8}, context_window: 1048576}
  gemini-3.1-pro-preview: {input: 2, output: 12, cache_read: 0.2, long: {above: 200000, input: 2, output: 1.5}, tiers: {flex: 0.5, priority: 1.8}, context_window: 1048576}
  gemini-3.1-pro-preview-customtools: {input: 2, output: 12, cache_read: 0.2, long: {above: 200000, input: 2, output: 1.5}, tiers: {flex: 0.5, priority: 1.8}, context_window: 1048576}
  gemini-3.1-flash-lite: {input: 0.25, output: 1.5, cache_read: 0.025, tiers: {flex: 0.5, priority: 1.8}, context_window: 1048576}
  gemini-3-flash-preview: {input: 0.5, output: 3, cache_read: 0.05, tiers: {flex: 0.5, priority: 1.8}, context_window: 1048576}
  gemini-2.5-pro: {input: 1.25, output: 10, cache_read: 0.125, long: {above: 200000, input: 2, output: 1.5}, tiers: {flex: 0.5, priority: 1.8}, context_window: 1048576}
  gemini-2.5-flash: {input: 0.3, output: 2.5, cache_read: 0.03, tiers: {flex: 0.5, priority: 1.8}, context_window: 1048576}
  gemini-2.5-flash-lite: {input: 0.1, output: 0.4, cache_read: 0.01, tiers: {flex: 0.5, priority: 1.8}, context_window: 1048576}
