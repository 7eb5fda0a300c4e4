// Loaded with LD_PRELOAD. If FOLDER.syncs exists, each sync of FOLDER or of a file in it leaves a copy of all its files there:
// FOLDER.syncs/NUMBER-SYNCED_INODE/INODE-NAME. No sync reaches the disk, because `power.rs` decides what survives.
#define _GNU_SOURCE
#include <dirent.h>
#include <fcntl.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/sendfile.h>
#include <sys/stat.h>
#include <unistd.h>

int fsync(int synced) {
    static _Atomic int count;
    char folder[2048] = {0}, record[3072], path[4096];
    struct stat status;
    snprintf(path, sizeof path, "/proc/self/fd/%d", synced);
    if (readlink(path, folder, sizeof folder - 1) < 0 || fstat(synced, &status)) return -1;
    if (!S_ISDIR(status.st_mode)) *strrchr(folder, '/') = 0;
    snprintf(record, sizeof record, "%s.syncs/%09d-%lu", folder, count++, status.st_ino);
    if (mkdir(record, 0700)) return 0;

    DIR *names = opendir(folder);
    for (struct dirent *entry; (entry = readdir(names));) {
        int from = openat(dirfd(names), entry->d_name, O_RDONLY);
        if (!fstat(from, &status) && S_ISREG(status.st_mode)) {
            // The mapping stays, so that no later file gets this inode.
            mmap(NULL, 1, PROT_NONE, MAP_PRIVATE, from, 0);
            snprintf(path, sizeof path, "%s/%lu-%s", record, status.st_ino, entry->d_name);
            int to = creat(path, 0600);
            if (sendfile(to, from, NULL, status.st_size) < 0) abort();
            close(to);
        }
        close(from);
    }
    return closedir(names);
}

int fdatasync(int synced) { return fsync(synced); }
