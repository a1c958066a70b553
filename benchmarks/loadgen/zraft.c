/* Loads a zraft leader from many connections, each with its own session and one request in flight.
 *
 *     zraft ENDPOINT put|get CONNECTIONS KEYS VALUE_BYTES WARM_UP_S DURATION_S
 *
 * The keys and values match etcd.go, and the frames follow docs/internals/protocol.md. Any unexpected result is fatal.
 * benchmarks/workload.py describes the output.
 */
#include <err.h>
#include <stdbool.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/epoll.h>
#include <time.h>
#include <zmq.h>

enum { VERSION = 1, WRITE = 1, READ = 2, OPEN_SESSION = 1, SET = 3, GET = 1, OK = 0 };
enum { FIXARRAY = 0x90, BIN8 = 0xc4, BIN16 = 0xc5, UINT8 = 0xcc, UINT64 = 0xcf }; /* msgpack type tags */
enum { KEY_BYTES = 16, MAX_VALUE = 4096, MAX_FRAME = 2 * MAX_VALUE, MAX_EVENTS = 256, TIMEOUT_MS = 10000 };

typedef struct {
    uint8_t *at, *end;
} Cursor;

typedef struct {
    void *socket;
    uint64_t session, number, revision;
    double sent;
    char key[KEY_BYTES + 1];
    uint8_t *value;
} Connection;

static struct {
    bool put;
    unsigned keys, value_bytes;
    double from, until;
} load;

static struct {
    double *latencies_us;
    size_t measured, capacity, total;
} results;

static int poller, in_flight;

static double now(void) {
    struct timespec time;
    clock_gettime(CLOCK_MONOTONIC, &time);
    return time.tv_sec + time.tv_nsec / 1e9;
}

static void *allocated(void *memory) {
    if (!memory) errx(1, "out of memory");
    return memory;
}

static void expect(bool condition, const char *what) {
    if (!condition) errx(1, "invalid response: expected %s", what);
}

/* --- the subset of msgpack that these frames use */

static void write_tagged(Cursor *out, uint8_t tag, uint64_t number, int bytes) {
    *out->at++ = tag;
    while (bytes--) *out->at++ = number >> 8 * bytes;
}

static void write_array(Cursor *out, int length) { *out->at++ = FIXARRAY | length; }

static void write_uint(Cursor *out, uint64_t number) {
    if (number < 128) *out->at++ = number;
    else write_tagged(out, UINT64, number, 8);
}

static void write_bytes(Cursor *out, const void *bytes, size_t length) {
    write_tagged(out, BIN16, length, 2);
    memcpy(out->at, bytes, length);
    out->at += length;
}

static uint64_t read_big_endian(Cursor *in, int bytes) {
    expect(in->end - in->at >= bytes, "more bytes");
    uint64_t number = 0;
    while (bytes--) number = number << 8 | *in->at++;
    return number;
}

static int read_array(Cursor *in, const char *what) {
    uint8_t tag = read_big_endian(in, 1);
    expect((tag & 0xf0) == FIXARRAY, what);
    return tag & 0x0f;
}

static uint64_t read_uint(Cursor *in) {
    uint8_t tag = read_big_endian(in, 1);
    if (tag < 128) return tag;
    expect(tag >= UINT8 && tag <= UINT64, "an integer");
    return read_big_endian(in, 1 << (tag - UINT8));
}

static Cursor read_bytes(Cursor *in) {
    uint8_t tag = read_big_endian(in, 1);
    expect(tag == BIN8 || tag == BIN16, "a byte string");
    int length = read_big_endian(in, 1 << (tag - BIN8));
    expect(in->end - in->at >= length, "more bytes");
    in->at += length;
    return (Cursor){in->at - length, in->at};
}

/* --- requests and responses */

static void send_request(Connection *connection, int kind, const uint8_t *body, size_t length) {
    uint8_t frame[MAX_FRAME];
    Cursor out = {.at = frame};
    write_array(&out, 2);
    write_uint(&out, VERSION);
    write_array(&out, 1);
    write_array(&out, 3);
    write_uint(&out, connection->number);
    write_uint(&out, kind);
    write_bytes(&out, body, length);
    connection->sent = now();
    if (zmq_send(connection->socket, frame, out.at - frame, 0) < 0) err(1, "cannot send");
    in_flight++;
}

static void open_session(Connection *connection) {
    const uint8_t body[] = {FIXARRAY | 4, 0, 0, 0, OPEN_SESSION};
    send_request(connection, WRITE, body, sizeof body);
}

static void send_operation(Connection *connection) {
    uint8_t body[MAX_FRAME];
    Cursor out = {.at = body};
    connection->number++;
    snprintf(connection->key, sizeof connection->key, "bench/%010u", (unsigned)random() % load.keys);
    if (load.put) {
        write_array(&out, 6);
        write_uint(&out, connection->session);
        write_uint(&out, connection->number);
        write_uint(&out, connection->number - 1);
        write_uint(&out, SET);
        write_bytes(&out, connection->key, KEY_BYTES);
        write_bytes(&out, connection->value, load.value_bytes);
    } else {
        write_array(&out, 2);
        write_uint(&out, GET);
        write_bytes(&out, connection->key, KEY_BYTES);
    }
    send_request(connection, load.put ? WRITE : READ, body, out.at - body);
}

/* Return the fields that follow the result code. */
static Cursor read_result(const Connection *connection, Cursor frame) {
    read_array(&frame, "a frame");
    expect(read_uint(&frame) == VERSION, "protocol version 1");
    read_uint(&frame); /* the epoch matters only for retries */
    expect(read_array(&frame, "responses") == 1, "one response");
    read_array(&frame, "a response");
    expect(read_uint(&frame) == connection->number, "the id of the pending request");
    int status = read_uint(&frame);
    if (status != OK) errx(1, "a request failed with status %d; see docs/internals/protocol.md", status);
    Cursor result = read_bytes(&frame);
    read_array(&result, "a result");
    int code = read_uint(&result);
    if (code != OK) errx(1, "a request failed with result code %d; see docs/internals/protocol.md", code);
    return result;
}

static void check_operation(Connection *connection, Cursor result) {
    if (load.put) {
        uint64_t revision = read_uint(&result);
        expect(revision > connection->revision, "a higher revision");
        connection->revision = revision;
        return;
    }
    read_array(&result, "the key to exist");
    Cursor key = read_bytes(&result);
    expect(key.end - key.at == KEY_BYTES && !memcmp(key.at, connection->key, KEY_BYTES), "the requested key");
    Cursor value = read_bytes(&result);
    expect(value.end - value.at == load.value_bytes, "a value of the stored size");
}

static void record(double sent, double received) {
    results.total++;
    if (received < load.from || received >= load.until) return;
    if (results.measured == results.capacity) {
        results.capacity = 2 * results.capacity + 65536;
        results.latencies_us = allocated(realloc(results.latencies_us, results.capacity * sizeof(double)));
    }
    results.latencies_us[results.measured++] = (received - sent) * 1e6;
}

/* ZMQ_FD is edge-triggered, and a send can consume the edge, so every send is followed by reading until EAGAIN. */
static void drain(Connection *connection) {
    uint8_t frame[MAX_FRAME];
    int length;
    while ((length = zmq_recv(connection->socket, frame, sizeof frame, ZMQ_DONTWAIT)) >= 0) {
        double received = now();
        in_flight--;
        expect(length <= MAX_FRAME, "a smaller frame");
        Cursor result = read_result(connection, (Cursor){frame, frame + length});
        if (connection->number == 0) {
            connection->session = read_uint(&result);
            continue;
        }
        check_operation(connection, result);
        record(connection->sent, received);
        if (received < load.until) send_operation(connection);
    }
    if (errno != EAGAIN) err(1, "cannot receive");
}

/* Call `begin` for each connection, and handle responses until no request is in flight. */
static void run(Connection *connections, int count, void (*begin)(Connection *)) {
    for (int i = 0; i < count; i++) begin(&connections[i]);
    for (int i = 0; i < count; i++) drain(&connections[i]);
    while (in_flight) {
        struct epoll_event events[MAX_EVENTS];
        int ready = epoll_wait(poller, events, MAX_EVENTS, TIMEOUT_MS);
        if (ready == 0) errx(1, "%d requests timed out", in_flight);
        if (ready < 0 && errno != EINTR) err(1, "cannot poll");
        for (int i = 0; i < ready; i++) drain(events[i].data.ptr);
    }
}

/* zmq_poll checks every socket on each call, which would take CPU from the nodes. */
static void open_connection(Connection *connection, void *context, const char *endpoint) {
    int descriptor;
    size_t size = sizeof descriptor;
    struct epoll_event event = {.events = EPOLLIN, .data.ptr = connection};
    connection->socket = zmq_socket(context, ZMQ_DEALER);
    if (!connection->socket || zmq_connect(connection->socket, endpoint)) err(1, "cannot connect to %s", endpoint);
    zmq_getsockopt(connection->socket, ZMQ_FD, &descriptor, &size);
    if (epoll_ctl(poller, EPOLL_CTL_ADD, descriptor, &event)) err(1, "cannot poll");
    connection->value = allocated(malloc(load.value_bytes));
    for (unsigned i = 0; i < load.value_bytes; i++) connection->value[i] = random();
}

static int ascending(const void *left, const void *right) {
    double a = *(const double *)left, b = *(const double *)right;
    return (a > b) - (a < b);
}

static double quantile(double share) { return results.latencies_us[(size_t)(share * (results.measured - 1))]; }

/* Announce the start or the end of the load, and return this process's CPU seconds. */
static double mark(void) {
    puts("mark");
    fflush(stdout);
    return (double)clock() / CLOCKS_PER_SEC;
}

static void report(double cpu_seconds) {
    if (!results.measured) errx(1, "no request completed during the measurement");
    qsort(results.latencies_us, results.measured, sizeof(double), ascending);
    printf("{\"ops_per_s\": %f, \"p50_us\": %f, \"p99_us\": %f, \"p999_us\": %f, \"max_us\": %f, "
           "\"errors\": 0, \"total\": %zu, \"client_cpu_s\": %f}\n",
           results.measured / (load.until - load.from), quantile(.5), quantile(.99), quantile(.999), quantile(1),
           results.total, cpu_seconds);
}

int main(int argc, char **argv) {
    if (argc != 8 || (strcmp(argv[2], "put") && strcmp(argv[2], "get")))
        errx(2, "usage: ENDPOINT put|get CONNECTIONS KEYS VALUE_BYTES WARM_UP_S DURATION_S");
    int count = atoi(argv[3]);
    load.put = !strcmp(argv[2], "put");
    load.keys = atoi(argv[4]);
    load.value_bytes = atoi(argv[5]);
    if (count < 1 || load.keys < 1 || load.value_bytes > MAX_VALUE)
        errx(2, "CONNECTIONS and KEYS must be positive, and VALUE_BYTES at most %d", MAX_VALUE);

    srandom(time(NULL));
    poller = epoll_create1(0);
    void *context = zmq_ctx_new();
    zmq_ctx_set(context, ZMQ_MAX_SOCKETS, count);
    Connection *connections = allocated(calloc(count, sizeof *connections));
    for (int i = 0; i < count; i++) open_connection(&connections[i], context, argv[1]);
    run(connections, count, open_session); /* also for gets: the clock starts once all are connected */

    double cpu_before = mark();
    load.from = now() + atof(argv[6]);
    load.until = load.from + atof(argv[7]);
    run(connections, count, send_operation);
    report(mark() - cpu_before);
    return 0;
}
