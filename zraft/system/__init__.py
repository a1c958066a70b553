"""Facilities of the operating system that the standard library does not provide. Most exist only on Linux."""
