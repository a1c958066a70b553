"""The protocols on the gateway's port: TLS, gRPC over HTTP/2, and JSON over HTTP/1.1 and WebSocket.

Like etcd, the gateway must serve gRPC and JSON on one port, with client certificates and thousands of streams per
connection, and on every supported Python. So it has its own small gRPC server, which adds message framing, deadlines
and status codes to the HTTP/2 library nghttp2.

It differs from etcd in these unusual requests:

- The path `/v3` gets status 404, whereas etcd redirects to a 404.
- A gRPC call that ends before its client has finished sending gets trailers, but not etcd's `RST_STREAM`. The stream
  counts toward the limit of open calls until the client closes it.
- gRPC metadata with a trailing space fails the call with `INTERNAL`. etcd accepts it.
- HTTP/1 lines that end in LF alone, a header above 8 KiB, or a repeated `Content-Type` or `User-Agent` get status 400.
  etcd accepts them.
- An HTTP/1 client that half-closes, such as `nc -N`, gets no response. From etcd it gets one, which is an error if it
  needs the store.
"""
