"""`export` and `import`, which copy many keys."""
