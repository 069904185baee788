/*
 * Reads the monotonic clock and a daemon's CPU time.
 */
#define _GNU_SOURCE
#include <dirent.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/types.h>
#include <time.h>

static pid_t watched_pid;

static int64_t now_ns(void)
{
	struct timespec t;
	clock_gettime(CLOCK_MONOTONIC, &t);
	return t.tv_sec * 1000000000LL + t.tv_nsec;
}

/* The number from the first line of a file that matches `format`, which has one %lld; 0 if there is none. */
static int64_t number_in(const char *path, const char *format)
{
	char line[1024];
	long long value = 0;
	FILE *file = fopen(path, "r");
	if (!file)
		return 0;
	while (fgets(line, sizeof(line), file) && sscanf(line, format, &value) != 1)
		continue;
	fclose(file);
	return value;
}

/* Sums a number from a /proc file over all threads of watched_pid; 0 if the process has exited. */
static int64_t sum_of_threads(const char *name, const char *format)
{
	char path[300];
	int64_t sum = 0;
	snprintf(path, sizeof(path), "/proc/%d/task", watched_pid);
	DIR *tasks = opendir(path);
	for (struct dirent *task; tasks && (task = readdir(tasks));) {
		snprintf(path, sizeof(path), "/proc/%d/task/%.20s/%s", watched_pid, task->d_name, name);
		if (task->d_name[0] != '.')
			sum += number_in(path, format);
	}
	if (tasks)
		closedir(tasks);
	return sum;
}

static int64_t process_cpu_ns(void)
{
	return sum_of_threads("schedstat", "%lld");
}
