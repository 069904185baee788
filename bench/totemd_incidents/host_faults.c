/* An LD_PRELOAD library that gives one node's processes a wrong wall clock or a slow disk.
 *
 * $HOST_FAULTS names a file that holds a `struct faults`. Changes to the file take effect at once.
 */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <fcntl.h>
#include <stdarg.h>
#include <stdint.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <sys/syscall.h>
#include <sys/uio.h>
#include <time.h>
#include <unistd.h>

#define REAL(name) \
    static __typeof__(name) *real; \
    if (!real) real = dlsym(RTLD_NEXT, #name)

static volatile struct faults {
    int64_t clock_offset_s, disk_delay_s, delayed_writes;
} none, *faults = &none;

__attribute__((constructor)) static void map_faults(void) {
    int file = open(getenv("HOST_FAULTS"), O_RDWR);
    faults = mmap(NULL, sizeof none, PROT_READ | PROT_WRITE, MAP_SHARED, file, 0);
    if (faults == MAP_FAILED) abort();
    close(file);
}

int clock_gettime(clockid_t clock, struct timespec *now) {
    REAL(clock_gettime);
    int result = real(clock, now);
    if (result == 0 && (clock == CLOCK_REALTIME || clock == CLOCK_REALTIME_COARSE))
        now->tv_sec += faults->clock_offset_s;
    return result;
}

/* Only the store's disk is slow: it is the process that has $SLOW_DISK. */
static void wait_for_disk(void) {
    if (faults->disk_delay_s && getenv("SLOW_DISK")) {
        faults->delayed_writes++;
        sleep(faults->disk_delay_s);
    }
}

int fsync(int file) {
    REAL(fsync);
    wait_for_disk();
    return real(file);
}

int fdatasync(int file) {
    REAL(fdatasync);
    wait_for_disk();
    return real(file);
}

ssize_t pwritev64v2(int file, const struct iovec *parts, int count, off64_t offset, int flags) {
    REAL(pwritev64v2);
    if (flags & RWF_DSYNC) wait_for_disk();
    return real(file, parts, count, offset, flags);
}

/* Asynchronous writes cannot be delayed here. Without io_setup(2), the store writes from a thread. */
long syscall(long number, ...) {
    REAL(syscall);
    if (number == SYS_io_setup) {
        errno = ENOSYS;
        return -1;
    }
    long word[6];
    va_list words;
    va_start(words, number);
    for (int i = 0; i < 6; i++) word[i] = va_arg(words, long);
    va_end(words);
    return real(number, word[0], word[1], word[2], word[3], word[4], word[5]);
}
