"""Networking shared by nodes and clients: socket options, name resolution and connections.

zraft relies on these behaviors of libzmq 4.3, which documents few of them. Each test, under tests/unit/, fails without
the precaution.

- libzmq discards a DEALER's unread frames when its connection ends, even after a poll has announced them, so zraft
  never blocks on a read.
    client/io/test_sockets_discarded_frames.py::test_a_client_keeps_working
- libzmq aborts if that happens between two parts of a message, so zraft closes the socket after a first part.
    net/test_dealer.py::test_nothing_is_read_after_the_first_part_of_a_message
- libzmq takes any other protocol for ZMTP 1.0, so zraft counts a peer as connected only after a handshake.
    ports/test_ports.py::test_a_link_to_another_server_is_reported_and_recovers
- libzmq never reconnects after a protocol error, so zraft reconnects after 8 s; a client without credentials or TCP
  statistics, after 60 s.
    net/test_dealer.py::test_an_endpoint_is_retried_after_a_protocol_error
- libzmq keeps a connection after `disconnect` until its input is read, so zraft closes the socket instead.
    ports/test_ports.py::test_a_link_with_input_is_closed
- libzmq reports a full queue like a missing connection, so zraft asks the kernel or a monitor.
    net/test_dealer.py::test_a_full_queue_is_not_taken_for_a_lost_connection
- libzmq keeps an 8 KiB buffer for each small unread frame, so zraft turns that off in nodes.
    node/test_ports_receive_buffers.py::test_an_unread_frame_keeps_no_receive_buffer
- libzmq aborts if a connection breaks while its input is paused, so zraft sets no high-water mark for input.
    net/test_options.py::test_a_reset_with_unread_frames_does_not_abort_the_process
- libzmq signals input by an edge, which a send may consume, so zraft checks for input after sending.
    bus/test_thread.py::test_a_frame_that_arrives_during_a_send_is_not_missed
    client/io/test_event_loop.py::test_a_response_that_arrives_during_its_send_is_not_missed
- libzmq blocks while a monitor's queue is full, so zraft leaves that queue unlimited.
    net/test_options.py::test_unread_monitor_events_block_nothing
- libzmq tells a frame's descriptor, which may have been reused since, so zraft checks its address first.
    net/test_connections.py::test_a_connection_to_another_address_is_left_alone
- libzmq aborts if descriptors run out while a context starts, so zraft checks for free ones.
    client/test_client_file_limit.py::test_the_first_client_fails_near_the_limit_and_works_afterwards
"""
