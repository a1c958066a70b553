"""The protocols on the gateway's port: TLS, gRPC over HTTP/2, and JSON over HTTP/1.1 and WebSocket.

Like etcd, the gateway must serve gRPC and JSON on one port, with client certificates and thousands of streams per
connection, and on every supported Python. So it has its own small gRPC server, which adds message framing, deadlines
and status codes to the HTTP/2 library nghttp2.
"""
