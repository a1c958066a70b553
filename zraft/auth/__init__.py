"""Authentication and authorization: credentials, the access list and roles."""
