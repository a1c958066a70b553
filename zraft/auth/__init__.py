"""Authentication and authorization: credentials, the access list and roles."""

KEY_VARIABLE = "ZRAFT_KEY"
"""The environment variable with the path of a client's credentials file."""
