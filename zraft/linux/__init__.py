"""Linux-specific facilities that the standard library does not provide."""
