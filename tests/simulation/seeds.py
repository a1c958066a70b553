"""The seeds and fault duration of the short simulations."""

SHORT_SEEDS = range(100)
SHORT_MS = 10_000
