// The client and the echo backend that run in the guest.
//
// `traffic backend PORT...` starts the backend in the background, and returns once it listens.
// `traffic client PORT` reads commands from standard input, and prints "ok" after each. It exits at the first failure.
//
//   open COUNT BACKEND_PORT   Opens more connections, which must reach the backend on this port.
//   verify                    Exchanges a message on every open connection.

#include <arpa/inet.h>
#include <err.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/epoll.h>
#include <sys/socket.h>
#include <unistd.h>

enum {
    MAX_DESCRIPTORS = 1 << 20,
    // Each destination address has its own ephemeral ports.
    ADDRESSES = 16,
    // Connections with a message in flight. Batches save context switches, and must fit into the accept queues.
    BATCH = 100,
    PROGRESS_INTERVAL = 10000,
    // The guest's clock keeps running while the host is busy with other work.
    TIMEOUT_SECONDS = 900,
};

// The backend echoes `sequence`, and fills in the other fields from its own record of the connection. A message that
// strays to another connection in either direction therefore causes a mismatch.
struct message {
    uint32_t connection;
    uint32_t sequence;
    uint32_t backend_port;
};

struct connection {
    int socket;
    struct message last_sent;
};

static struct connection connections[MAX_DESCRIPTORS];
static int connection_count;
static int epoll;

static int new_socket(void) {
    struct timeval timeout = {.tv_sec = TIMEOUT_SECONDS};
    int fd = socket(AF_INET, SOCK_STREAM, 0);
    if (fd < 0 || setsockopt(fd, SOL_SOCKET, SO_RCVTIMEO, &timeout, sizeof timeout) < 0)
        err(1, "cannot create a socket");
    return fd;
}

static void watch(int fd) {
    struct epoll_event event = {.events = EPOLLIN, .data.fd = fd};
    if (fd >= MAX_DESCRIPTORS || epoll_ctl(epoll, EPOLL_CTL_ADD, fd, &event) < 0)
        err(1, "cannot watch descriptor %d", fd);
}

static void connect_to_proxy(int index, int proxy_port, int backend_port) {
    struct sockaddr_in address = {
        .sin_family = AF_INET,
        .sin_port = htons(proxy_port),
        .sin_addr.s_addr = htonl(INADDR_LOOPBACK + index % ADDRESSES),
    };
    int fd = new_socket();
    if (connect(fd, (struct sockaddr *)&address, sizeof address) < 0)
        err(1, "connection %d: cannot connect", index);
    // The client never polls. The epoll entry makes its sockets cost as much kernel memory as the proxy's sockets.
    watch(fd);
    connections[index] = (struct connection){fd, {.connection = index, .backend_port = backend_port}};
}

static void send_message(int index) {
    struct message *message = &connections[index].last_sent;
    message->sequence++;
    if (send(connections[index].socket, message, sizeof *message, MSG_NOSIGNAL) != sizeof *message)
        err(1, "connection %d: cannot send", index);
}

static void check_reply(int index) {
    struct message reply, expected = connections[index].last_sent;
    ssize_t length = recv(connections[index].socket, &reply, sizeof reply, MSG_WAITALL);
    if (length < 0)
        err(1, "connection %d: cannot receive", index);
    if (length != sizeof reply)
        errx(1, "connection %d: the reply ended after %zd bytes", index, length);
    if (memcmp(&reply, &expected, sizeof reply) != 0)
        errx(1, "connection %d: expected message %u from port %u, but received message %u of connection %u from port %u",
             index, expected.sequence, expected.backend_port, reply.sequence, reply.connection, reply.backend_port);
}

static int batch_end(int start) { return start + BATCH < connection_count ? start + BATCH : connection_count; }

static void exchange_batch(int start) {
    for (int index = start; index < batch_end(start); index++)
        send_message(index);
    for (int index = start; index < batch_end(start); index++)
        check_reply(index);
    if (batch_end(start) % PROGRESS_INTERVAL == 0)
        warnx("verified connections up to %d", batch_end(start));
}

static void open_connections(int count, int proxy_port, int backend_port) {
    if (count < 1 || count > MAX_DESCRIPTORS - connection_count)
        errx(1, "cannot open %d more connections", count);
    int first = connection_count;
    connection_count += count;
    for (int start = first; start < connection_count; start += BATCH) {
        for (int index = start; index < batch_end(start); index++)
            connect_to_proxy(index, proxy_port, backend_port);
        exchange_batch(start);
    }
}

static void run_client(int proxy_port) {
    char command[64];
    while (fgets(command, sizeof command, stdin)) {
        int count, backend_port;
        if (sscanf(command, "open %d %d", &count, &backend_port) == 2) {
            open_connections(count, proxy_port, backend_port);
        } else if (strcmp(command, "verify\n") == 0) {
            for (int start = 0; start < connection_count; start += BATCH)
                exchange_batch(start);
        } else {
            errx(1, "unknown command: %s", command);
        }
        puts("ok");
        fflush(stdout);
    }
}

// The backend's record of each descriptor.
static struct {
    enum { LISTENER, ACCEPTED, IDENTIFIED } state;
    uint32_t port;
    uint32_t connection;
} records[MAX_DESCRIPTORS];

static void listen_on(int port) {
    struct sockaddr_in address = {.sin_family = AF_INET, .sin_port = htons(port)};
    int fd = new_socket();
    if (bind(fd, (struct sockaddr *)&address, sizeof address) < 0 || listen(fd, SOMAXCONN) < 0)
        err(1, "cannot listen on port %d", port);
    watch(fd);
    records[fd].state = LISTENER;
    records[fd].port = port;
}

static void accept_from(int listener) {
    int fd = accept(listener, NULL, NULL);
    if (fd < 0)
        err(1, "cannot accept a connection");
    watch(fd);
    records[fd].state = ACCEPTED;
    records[fd].port = records[listener].port;
}

// After an error, the backend only closes the connection. The client reports the failure.
static void echo(int fd) {
    struct message message;
    if (recv(fd, &message, sizeof message, MSG_WAITALL) != sizeof message) {
        close(fd);
        return;
    }
    if (records[fd].state == ACCEPTED) {
        records[fd].state = IDENTIFIED;
        records[fd].connection = message.connection;
    }
    message.connection = records[fd].connection;
    message.backend_port = records[fd].port;
    if (send(fd, &message, sizeof message, MSG_NOSIGNAL) != sizeof message)
        close(fd);
}

static void run_backend(char **ports) {
    for (; *ports; ports++)
        listen_on(atoi(*ports));
    if (daemon(1, 1) < 0)
        err(1, "cannot start the backend");
    for (;;) {
        struct epoll_event events[BATCH];
        int count = epoll_wait(epoll, events, BATCH, -1);
        for (int index = 0; index < count; index++) {
            int fd = events[index].data.fd;
            if (records[fd].state == LISTENER)
                accept_from(fd);
            else
                echo(fd);
        }
    }
}

int main(int argc, char **argv) {
    epoll = epoll_create1(0);
    if (epoll < 0)
        err(1, "cannot create an epoll instance");
    if (argc == 3 && strcmp(argv[1], "client") == 0)
        run_client(atoi(argv[2]));
    else if (argc >= 3 && strcmp(argv[1], "backend") == 0)
        run_backend(argv + 2);
    else
        errx(2, "usage: traffic client PORT | traffic backend PORT...");
    return 0;
}
