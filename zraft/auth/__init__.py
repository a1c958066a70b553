"""Who may connect to a cluster, and what each may ask."""

KEY_VARIABLE = "ZRAFT_KEY"
"""The environment variable that names the file with a client's key."""
