"""Times the stages of a write inside a node that has `profile: N` in its configuration."""
