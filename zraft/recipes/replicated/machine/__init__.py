"""Runs the user's class and applies log entries to it. Nothing here uses the store, a clock or threads."""
