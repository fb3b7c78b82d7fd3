// An LD_PRELOAD library that imitates a slower disk. It adds FSYNC_DELAY_MS milliseconds to each fsync and fdatasync.
// Concurrent calls wait in parallel, as they do on a network disk.

#define _GNU_SOURCE
#include <stdlib.h>
#include <sys/syscall.h>
#include <unistd.h>

static int delayed(long call, int file) {
    usleep(1000 * atoi(getenv("FSYNC_DELAY_MS")));
    return syscall(call, file);
}

int fsync(int file) { return delayed(SYS_fsync, file); }

int fdatasync(int file) { return delayed(SYS_fdatasync, file); }
