"""The loads of features.py. They use only the public API, so that the client of another version can run them."""
