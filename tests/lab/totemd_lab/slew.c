/* An LD_PRELOAD library that imitates an NTP slew: the monotonic clocks and the timeouts of a process run at
 * $SLEW_RATE times their real speed. CLOCK_MONOTONIC_RAW stays as it is.
 * The time of day is ahead by the seconds in $CLOCK_ERROR_FILE, if that is set: a 64-bit integer, which may change.
 *
 * The slew seems to have lasted since boot, so a program that mixes slewed and raw times is wrong by a lot.
 */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <fcntl.h>
#include <poll.h>
#include <pthread.h>
#include <semaphore.h>
#include <signal.h>
#include <stdlib.h>
#include <sys/epoll.h>
#include <sys/mman.h>
#include <sys/select.h>
#include <time.h>
#include <unistd.h>

#define REAL(name) \
    static __typeof__(name) *real; \
    if (!real) real = dlsym(RTLD_NEXT, #name)

static double rate = 1;

__attribute__((constructor)) static void read_rate(void) { rate = atof(getenv("SLEW_RATE")); }

static const volatile long long *error_s;

__attribute__((constructor)) static void map_error(void) {
    const char *path = getenv("CLOCK_ERROR_FILE");
    if (!path) return;
    int file = open(path, O_RDONLY);
    error_s = mmap(NULL, sizeof *error_s, PROT_READ, MAP_SHARED, file, 0);
    if (error_s == MAP_FAILED) abort();
    close(file);
}

static int is_slewed(clockid_t clock) {
    return clock == CLOCK_MONOTONIC || clock == CLOCK_MONOTONIC_COARSE || clock == CLOCK_BOOTTIME;
}

static struct timespec scaled(const struct timespec *time, double factor) {
    double seconds = (time->tv_sec + time->tv_nsec / 1e9) * factor;
    return (struct timespec){seconds, (seconds - (time_t)seconds) * 1e9};
}

static int real_ms(int timeout) { return timeout > 0 && timeout < 1 << 30 ? timeout / rate + 0.999 : timeout; }

int clock_gettime(clockid_t clock, struct timespec *now) {
    REAL(clock_gettime);
    int result = real(clock, now);
    if (result == 0 && is_slewed(clock)) *now = scaled(now, rate);
    if (result == 0 && clock == CLOCK_REALTIME && error_s) now->tv_sec += *error_s;
    return result;
}

int clock_nanosleep(clockid_t clock, int flags, const struct timespec *time, struct timespec *left) {
    REAL(clock_nanosleep);
    struct timespec unslewed = scaled(time, is_slewed(clock) ? 1 / rate : 1);
    return real(clock, flags, &unslewed, left);
}

int sem_clockwait(sem_t *semaphore, clockid_t clock, const struct timespec *until) {
    REAL(sem_clockwait);
    struct timespec unslewed = scaled(until, is_slewed(clock) ? 1 / rate : 1);
    return real(semaphore, clock, &unslewed);
}

/* The condition's clock cannot be read, but a time of day is larger than any uptime. */
int pthread_cond_timedwait(pthread_cond_t *condition, pthread_mutex_t *mutex, const struct timespec *until) {
    if (until->tv_sec > 1000000000) return pthread_cond_clockwait(condition, mutex, CLOCK_REALTIME, until);
    struct timespec unslewed = scaled(until, 1 / rate);
    return pthread_cond_clockwait(condition, mutex, CLOCK_MONOTONIC, &unslewed);
}

int sigtimedwait(const sigset_t *signals, siginfo_t *received, const struct timespec *timeout) {
    REAL(sigtimedwait);
    if (!timeout) return real(signals, received, NULL);
    struct timespec unslewed = scaled(timeout, 1 / rate);
    return real(signals, received, &unslewed);
}

int select(int count, fd_set *reads, fd_set *writes, fd_set *errors, struct timeval *timeout) {
    if (!timeout) return pselect(count, reads, writes, errors, NULL, NULL);
    struct timespec unslewed = scaled(&(struct timespec){timeout->tv_sec, timeout->tv_usec * 1000}, 1 / rate);
    return pselect(count, reads, writes, errors, &unslewed, NULL);
}

int poll(struct pollfd *descriptors, nfds_t count, int timeout) {
    REAL(poll);
    return real(descriptors, count, real_ms(timeout));
}

int epoll_wait(int epoll, struct epoll_event *events, int count, int timeout) {
    REAL(epoll_wait);
    return real(epoll, events, count, real_ms(timeout));
}
