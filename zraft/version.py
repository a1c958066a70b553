"""The version of zraft, for the modules that the top-level package imports."""

__version__ = "0.5.0.dev0"
