// The page rules.html tries to load this from another preview.
