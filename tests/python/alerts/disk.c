// A disk that a test can make slow, hanging or read-only. A node loads it with LD_PRELOAD. While the folder DISK_FAULTS has a file
// with the name of a fault, the node's writes and syncs have that fault.
#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <limits.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

static int has(const char *fault) {
    char path[PATH_MAX];
    snprintf(path, sizeof path, "%s/%s", getenv("DISK_FAULTS"), fault);
    return access(path, F_OK) == 0;
}

static int is_in_a_store(int file) {
    char link[64], path[PATH_MAX] = {0};
    snprintf(link, sizeof link, "/proc/self/fd/%d", file);
    return readlink(link, path, sizeof path - 1) > 0 && strstr(path, "/stores/") != NULL;
}

static int sync_with(const char *name, int file) {
    if (has("slow")) usleep(400 * 1000);
    if (has("crawling-store") && is_in_a_store(file)) sleep(4);
    while (has("hanging")) usleep(50 * 1000);
    int (*real)(int) = dlsym(RTLD_NEXT, name);
    return real(file);
}

int fsync(int file) { return sync_with("fsync", file); }

int fdatasync(int file) { return sync_with("fdatasync", file); }

int sync_file_range(int file, off64_t offset, off64_t count, unsigned flags) {
    while (has("hanging-writeback")) usleep(50 * 1000);
    int (*real)(int, off64_t, off64_t, unsigned) = dlsym(RTLD_NEXT, "sync_file_range");
    return real(file, offset, count, flags);
}

ssize_t pwrite64(int file, const void *bytes, size_t count, off64_t offset) {
    if (has("read-only")) {
        errno = EROFS;
        return -1;
    }
    while (has("hanging-store") && is_in_a_store(file)) usleep(50 * 1000);
    ssize_t (*real)(int, const void *, size_t, off64_t) = dlsym(RTLD_NEXT, "pwrite64");
    return real(file, bytes, count, offset);
}
