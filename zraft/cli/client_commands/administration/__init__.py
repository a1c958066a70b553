"""The commands that change members, credentials, quotas and the feature level."""
