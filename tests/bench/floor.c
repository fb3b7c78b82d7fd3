// The floor of the benchmark: the least work that receives, checksums, forwards and writes a stream of requests.
//
//   floor DIRECTORY REPLICAS REQUEST_BYTES WARM_UP_SECONDS SECONDS
//
// The load is that of `dohle bench`: two connections to each node, with five requests in flight on each. Every replica
// of a connection is a thread with its own file. The program prints the throughput, and the CPU time of those threads.
// There is no protocol: all requests have the same size and start with their checksum, and a response is one byte.

#define _GNU_SOURCE
#include <fcntl.h>
#include <netinet/in.h>
#include <netinet/tcp.h>
#include <pthread.h>
#include <stdatomic.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <time.h>
#include <unistd.h>

#ifdef __aarch64__
#include <arm_acle.h>
#define crc32c __crc32cd
#else
#include <nmmintrin.h>
#define crc32c _mm_crc32_u64
#endif

#define CHECK(condition) ((condition) ? (void)0 : (perror(#condition), _exit(1)))

enum { CONNECTIONS_PER_NODE = 2, IN_FLIGHT = 5, MAX_REPLICAS = 3, READ_BYTES = 256 * 1024 };

struct replica {
    int upstream, file, follower_count, followers[MAX_REPLICAS];
    clockid_t cpu_clock;
};

static struct replica replicas[CONNECTIONS_PER_NODE * MAX_REPLICAS * MAX_REPLICAS];
static int replica_count;
static ssize_t request_bytes;
static atomic_long acknowledged;

// Computes the CRC32C of each third of the request. Like a fast library, this keeps three instructions in progress.
static uint64_t checksum(const uint64_t *request) {
    uint64_t a = 0, b = 0, c = 0, third = (request_bytes / 8 - 1) / 3;
    for (const uint64_t *word = request + 1; word <= request + third; word++) {
        a = crc32c(a, word[0]);
        b = crc32c(b, word[third]);
        c = crc32c(c, word[2 * third]);
    }
    return a ^ b ^ c;
}

// Handles all requests that have arrived together, with one write to the file and one to each follower.
static void *serve(void *argument) {
    struct replica *replica = argument;
    ssize_t capacity = request_bytes * (READ_BYTES / request_bytes + 1);
    char *buffer = aligned_alloc(4096, (capacity + 4095) / 4096 * 4096), responses[IN_FLIGHT] = {0};
    for (;;) {
        ssize_t size = read(replica->upstream, buffer, capacity);
        CHECK(size > 0);
        ssize_t count = (size + request_bytes - 1) / request_bytes, missing = count * request_bytes - size;
        CHECK(!missing || recv(replica->upstream, buffer + size, missing, MSG_WAITALL) == missing);
        size += missing;
        for (char *request = buffer; request < buffer + size; request += request_bytes)
            CHECK(checksum((uint64_t *)request) == *(uint64_t *)request);
        for (int i = 0; i < replica->follower_count; i++) CHECK(write(replica->followers[i], buffer, size) == size);
        CHECK(write(replica->file, buffer, size) == size);
        for (int i = 0; i < replica->follower_count; i++)
            CHECK(recv(replica->followers[i], responses, count, MSG_WAITALL) == count);
        CHECK(write(replica->upstream, responses, count) == count);
    }
}

static void *produce(void *argument) {
    int connection = (intptr_t)argument;
    uint64_t *request = malloc(request_bytes);
    for (ssize_t i = 0; i < request_bytes / 8; i++) request[i] = i * 0x9E3779B97F4A7C15;
    request[0] = checksum(request);
    char responses[IN_FLIGHT];
    for (ssize_t count = IN_FLIGHT;; acknowledged += count) {
        while (count--) CHECK(write(connection, request, request_bytes) == request_bytes);
        CHECK((count = read(connection, responses, IN_FLIGHT)) > 0);
    }
}

// Starts a replica and its followers, and returns a loopback TCP connection to it.
static int start_replica(const char *directory, int follower_count) {
    struct replica *replica = &replicas[replica_count++];
    struct sockaddr_in address = {.sin_family = AF_INET, .sin_addr.s_addr = htonl(INADDR_LOOPBACK)};
    socklen_t length = sizeof address;
    int listener = socket(AF_INET, SOCK_STREAM, 0), connection = socket(AF_INET, SOCK_STREAM, 0), on = 1;
    CHECK(!bind(listener, (void *)&address, length) && !listen(listener, 1));
    CHECK(!getsockname(listener, (void *)&address, &length) && !connect(connection, (void *)&address, length));
    CHECK((replica->upstream = accept(listener, NULL, NULL)) >= 0);
    CHECK(!setsockopt(connection, IPPROTO_TCP, TCP_NODELAY, &on, sizeof on));
    CHECK(!setsockopt(replica->upstream, IPPROTO_TCP, TCP_NODELAY, &on, sizeof on));
    CHECK((replica->file = open(directory, O_TMPFILE | O_WRONLY, 0600)) >= 0);
    while (replica->follower_count < follower_count)
        replica->followers[replica->follower_count++] = start_replica(directory, 0);
    pthread_t thread;
    CHECK(!pthread_create(&thread, NULL, serve, replica) && !pthread_getcpuclockid(thread, &replica->cpu_clock));
    return connection;
}

static double read_clock(clockid_t clock) {
    struct timespec time;
    CHECK(!clock_gettime(clock, &time));
    return time.tv_sec + time.tv_nsec / 1e9;
}

static double server_cpu_seconds(void) {
    double total = 0;
    for (int i = 0; i < replica_count; i++) total += read_clock(replicas[i].cpu_clock);
    return total;
}

int main(int count, char **arguments) {
    CHECK(count == 6);
    int nodes = atoi(arguments[2]);
    request_bytes = atol(arguments[3]) / 8 * 8;
    CHECK(nodes <= MAX_REPLICAS && request_bytes > 0);
    for (int i = 0; i < CONNECTIONS_PER_NODE * nodes; i++) {
        pthread_t thread;
        CHECK(!pthread_create(&thread, NULL, produce, (void *)(intptr_t)start_replica(arguments[1], nodes - 1)));
    }
    sleep(atoi(arguments[4]));
    double start = read_clock(CLOCK_MONOTONIC), cpu = server_cpu_seconds(), requests = acknowledged;
    sleep(atoi(arguments[5]));
    double bytes = (acknowledged - requests) * request_bytes, seconds = read_clock(CLOCK_MONOTONIC) - start;
    printf("{\"cpu\": %f, \"throughput\": %f}\n", (server_cpu_seconds() - cpu) * 1e9 / bytes, bytes / seconds / 1e6);
}
