"""The actors of a node. They never import each other and communicate only through `zraft.messages`."""
