"""The commands that check a cluster."""
