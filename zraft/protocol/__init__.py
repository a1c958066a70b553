"""What nodes and clients share: request kinds, commands, their limits and encodings, and feature levels. No I/O."""
