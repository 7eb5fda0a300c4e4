// A disk that a test can make slow, hanging or read-only. A node loads it with LD_PRELOAD. While the folder DISK_FAULTS has a file
// with the name of a fault, the node's writes and syncs have that fault.
#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <limits.h>
#include <stdio.h>
#include <stdlib.h>
#include <unistd.h>

static int has(const char *fault) {
    char path[PATH_MAX];
    snprintf(path, sizeof path, "%s/%s", getenv("DISK_FAULTS"), fault);
    return access(path, F_OK) == 0;
}

static int sync_with(const char *name, int file) {
    if (has("slow")) usleep(400 * 1000);
    while (has("hanging")) usleep(50 * 1000);
    int (*real)(int) = dlsym(RTLD_NEXT, name);
    return real(file);
}

int fsync(int file) { return sync_with("fsync", file); }

int fdatasync(int file) { return sync_with("fdatasync", file); }

ssize_t pwrite64(int file, const void *bytes, size_t count, off64_t offset) {
    if (has("read-only")) {
        errno = EROFS;
        return -1;
    }
    ssize_t (*real)(int, const void *, size_t, off64_t) = dlsym(RTLD_NEXT, "pwrite64");
    return real(file, bytes, count, offset);
}
