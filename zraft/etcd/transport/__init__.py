"""The protocols on the gateway's port: TLS, gRPC over HTTP/2, and JSON over HTTP/1.1 and WebSocket."""
