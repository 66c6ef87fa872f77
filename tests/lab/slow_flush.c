/* Preloaded into agents: each flush of a file takes five more seconds while the file in SLOW_FLUSH exists. */
#define _GNU_SOURCE
#include <stdlib.h>
#include <sys/syscall.h>
#include <unistd.h>

static int flush(long call, int fd) {
    const char *flag = getenv("SLOW_FLUSH");
    if (flag && access(flag, F_OK) == 0)
        sleep(5);
    return syscall(call, fd);
}

int fsync(int fd) { return flush(SYS_fsync, fd); }

int fdatasync(int fd) { return flush(SYS_fdatasync, fd); }
