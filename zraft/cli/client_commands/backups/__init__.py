"""The commands that take, verify and restore backups, and recover from lost data."""
