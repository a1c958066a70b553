"""The checks that run at every step. Start with `invariants`; `reference` is the model of the state machine."""
