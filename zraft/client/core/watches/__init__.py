"""`streams` runs the watches in the background, and `position` is where each of them continues."""
