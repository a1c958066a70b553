"""Authentication of etcd clients by password, token or certificate, and their mapping to zraft credentials."""
