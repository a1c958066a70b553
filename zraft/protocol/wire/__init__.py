"""The frames that travel over TCP. The commands and queries inside them are encoded by `zraft.protocol.codec`."""
