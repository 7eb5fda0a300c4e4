// Loaded into a node with LD_PRELOAD. Before each sync of a store's file, it copies that file. When the sync has
// succeeded, the copy becomes $DURABLE/INODE-BIRTH. `power_cuts.rs` then knows what a power cut must keep.
#define _GNU_SOURCE
#include <fcntl.h>
#include <pthread.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/sendfile.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <unistd.h>

// An older copy must not replace a newer one.
static pthread_mutex_t copying = PTHREAD_MUTEX_INITIALIZER;

int fsync(int file) {
    char link[64], path[4096] = {0}, next[4096], kept[4096];
    struct statx status;
    snprintf(link, sizeof link, "/proc/self/fd/%d", file);
    if (readlink(link, path, sizeof path - 1) < 0 || !strstr(path, "/stores/")) return syscall(SYS_fsync, file);

    pthread_mutex_lock(&copying);
    if (statx(file, "", AT_EMPTY_PATH, STATX_ALL, &status)) abort();
    if (S_ISREG(status.stx_mode)) {
        snprintf(next, sizeof next, "%s/next-%d", getenv("DURABLE"), getpid());
        snprintf(kept, sizeof kept, "%s/%llu-%lld%09u", getenv("DURABLE"), status.stx_ino, status.stx_btime.tv_sec,
                 status.stx_btime.tv_nsec);
        // The node's own descriptor is read, because closing a second one would drop SQLite's locks.
        int copy = creat(next, 0600);
        off_t offset = 0;
        while (sendfile(copy, file, &offset, 1 << 30) > 0) {}
        // A slow sync makes it likely that the power fails within it.
        usleep(20000);
        if (close(copy) || rename(next, kept)) abort();
    }
    return pthread_mutex_unlock(&copying);
}

int fdatasync(int file) { return fsync(file); }
