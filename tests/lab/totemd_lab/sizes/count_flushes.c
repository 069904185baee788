/* Preloaded into totemd's programs, this counts their flushes and synchronous writes in /dev/shm/flushes.
 * The hosts' disks are in memory, so no block device could count them. */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <fcntl.h>
#include <stdarg.h>
#include <stdint.h>
#include <sys/mman.h>
#include <sys/syscall.h>
#include <sys/uio.h>
#include <unistd.h>

#define FIND_REAL(name) \
    static __typeof__(name) *real; \
    if (!real) \
        real = dlsym(RTLD_NEXT, #name)

static uint64_t *counter = MAP_FAILED;

__attribute__((constructor)) static void map_counter(void)
{
    int file = open("/dev/shm/flushes", O_RDWR);
    if (file >= 0) {
        counter = mmap(NULL, sizeof *counter, PROT_READ | PROT_WRITE, MAP_SHARED, file, 0);
        close(file);
    }
}

static void count(void)
{
    if (counter != MAP_FAILED)
        __atomic_add_fetch(counter, 1, __ATOMIC_RELAXED);
}

int fsync(int file)
{
    FIND_REAL(fsync);
    count();
    return real(file);
}

int fdatasync(int file)
{
    FIND_REAL(fdatasync);
    count();
    return real(file);
}

ssize_t pwritev64v2(int file, const struct iovec *parts, int length, off64_t offset, int flags)
{
    FIND_REAL(pwritev64v2);
    ssize_t written = real(file, parts, length, offset, flags);
    if (written >= 0 && (flags & RWF_DSYNC))
        count();
    return written;
}

long syscall(long number, ...)
{
    FIND_REAL(syscall);
    long words[6];
    va_list arguments;
    va_start(arguments, number);
    for (int index = 0; index < 6; index++)
        words[index] = va_arg(arguments, long);
    va_end(arguments);
    long result = real(number, words[0], words[1], words[2], words[3], words[4], words[5]);
    /* The store submits one write at a time, always with RWF_DSYNC. */
    if (number == SYS_io_submit && result > 0)
        count();
    return result;
}
