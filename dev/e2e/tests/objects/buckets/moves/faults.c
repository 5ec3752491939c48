// Preloaded into a node. While the file that FAULT_FILE names exists, FAULT_CALL fails with FAULT_ERRNO.
// With FAULT_CALL=etab, that file is the table of NFS exports instead.
#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <fcntl.h>
#include <stdarg.h>
#include <stdbool.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

static bool fails(const char *call) {
    if (strcmp(getenv("FAULT_CALL"), call) != 0 || access(getenv("FAULT_FILE"), F_OK) != 0) {
        return false;
    }
    errno = atoi(getenv("FAULT_ERRNO"));
    return true;
}

int fcntl(int fd, int command, ...) {
    va_list rest;
    va_start(rest, command);
    void *argument = va_arg(rest, void *);
    va_end(rest);
    int (*next)(int, int, ...) = dlsym(RTLD_NEXT, "fcntl");
    return command == F_SETLEASE && fails("F_SETLEASE") ? -1 : next(fd, command, argument);
}

int open64(const char *path, int flags, ...) {
    va_list rest;
    va_start(rest, flags);
    mode_t mode = va_arg(rest, mode_t);
    va_end(rest);
    int (*next)(const char *, int, ...) = dlsym(RTLD_NEXT, "open64");
    return next(strcmp(path, "/var/lib/nfs/etab") == 0 && fails("etab") ? getenv("FAULT_FILE") : path, flags, mode);
}

int fsync(int fd) {
    int (*next)(int) = dlsym(RTLD_NEXT, "fsync");
    char link[32], path[4096] = {0};
    snprintf(link, sizeof link, "/proc/self/fd/%d", fd);
    bool is_in_bucket = readlink(link, path, sizeof path - 1) > 0 && strstr(path, "/inbox");
    return is_in_bucket && fails("fsync") ? -1 : next(fd);
}
