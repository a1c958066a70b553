"""A running replica: it follows the log, appends to it, and verifies and trims it."""
