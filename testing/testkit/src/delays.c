// Preloaded into the nodes of a test or a benchmark: see delays.rs, which defines SYNC_NS, RELAYED and SITE.

#define _GNU_SOURCE
#include <errno.h>
#include <netinet/in.h>
#include <sys/prctl.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

// Syncs, and returns SYNC_NS later.
int fdatasync(int file) {
    if (syscall(SYS_fdatasync, file) != 0) {
        return -1;
    }
    prctl(PR_SET_TIMERSLACK, 1UL);
    struct timespec left = {SYNC_NS / 1000000000, SYNC_NS % 1000000000};
    while (SYNC_NS > 0 && nanosleep(&left, &left) != 0 && errno == EINTR) {
    }
    return 0;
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
