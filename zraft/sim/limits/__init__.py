"""Runs with small limits: `shrinking` draws and applies them, and `probes` records which ones a run reaches."""
