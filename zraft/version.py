"""The version of zraft, for the modules that the top-level package imports."""

__version__ = "0.17.0"
