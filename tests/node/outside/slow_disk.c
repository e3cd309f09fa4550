// Preloaded into a node, this holds back each flush to the disk while the file that HOLD_FLUSHES names exists.

#include <stdlib.h>
#include <sys/syscall.h>
#include <unistd.h>

static int flush(long call, int file) {
    while (access(getenv("HOLD_FLUSHES"), F_OK) == 0) {
        usleep(10000);
    }
    return syscall(call, file);
}

int fsync(int file) {
    return flush(SYS_fsync, file);
}

int fdatasync(int file) {
    return flush(SYS_fdatasync, file);
}
