// Loaded into a node with LD_PRELOAD. Each setting is a symbolic link in $SHIM_DIR whose target is a number, so it needs no open file.
#define _GNU_SOURCE
#include <dlfcn.h>
#include <netdb.h>
#include <stdio.h>
#include <stdlib.h>
#include <time.h>
#include <unistd.h>

#define REAL(function) static typeof(function) *real; if (!real) real = dlsym(RTLD_NEXT, #function)

static long setting(const char *name) {
    char path[4096], number[32] = {0};
    snprintf(path, sizeof path, "%s/%s", getenv("SHIM_DIR"), name);
    return readlink(path, number, sizeof number - 1) > 0 ? atol(number) : 0;
}

int fdatasync(int file) {
    REAL(fdatasync);
    usleep(setting("sync_ms") * 1000);
    return real(file);
}

int getaddrinfo(const char *name, const char *service, const struct addrinfo *hints, struct addrinfo **found) {
    REAL(getaddrinfo);
    usleep(setting("lookup_ms") * 1000);
    return real(name, service, hints, found);
}

int clock_gettime(clockid_t clock, struct timespec *time) {
    REAL(clock_gettime);
    long ahead = clock == CLOCK_REALTIME ? setting("ahead_s") : 0;
    int result = real(clock, time);
    time->tv_sec += ahead;
    return result;
}
