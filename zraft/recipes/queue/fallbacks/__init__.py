"""How a queue works with older clusters: `scan` below feature level 5, and `watch` with nodes that give no hints."""
