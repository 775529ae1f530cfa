// Preloaded into the nodes of a test or a benchmark: see delays.rs, which defines SYNC_NS, RELAYED and SITE.

#define _GNU_SOURCE
#include <errno.h>
#include <netinet/in.h>
#include <sys/prctl.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

// Syncs, and returns no sooner than SYNC_NS after the call.
int fdatasync(int file) {
    struct timespec until;
    clock_gettime(CLOCK_MONOTONIC, &until);
    long long ns = (long long)until.tv_nsec + SYNC_NS;
    until.tv_sec += ns / 1000000000;
    until.tv_nsec = ns % 1000000000;
    prctl(PR_SET_TIMERSLACK, 1UL);
    int result = (int)syscall(SYS_fdatasync, file);
    while (clock_nanosleep(CLOCK_MONOTONIC, TIMER_ABSTIME, &until, NULL) == EINTR) {
    }
    return result;
}

// Connects to the site's relay, on 127.0.0.2 or above, instead of the peer on 127.0.0.1.
int connect(int socket, const struct sockaddr *address, socklen_t length) {
    if (!RELAYED || address->sa_family != AF_INET) {
        return (int)syscall(SYS_connect, socket, address, length);
    }
    struct sockaddr_in relay = *(const struct sockaddr_in *)address;
    relay.sin_addr.s_addr = htonl(INADDR_LOOPBACK + 1 + SITE);
    return (int)syscall(SYS_connect, socket, &relay, sizeof relay);
}
