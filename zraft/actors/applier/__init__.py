"""The actor that owns the state machine, takes and loads snapshots, and serves watches. Start with `actor`."""
