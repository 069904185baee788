/* Applies one function of the C library to the semaphore on standard input, and writes it to standard output.
 * Usage: semaphore_call sem_init|sem_timedwait|sem_trywait. Exits with 1 if the function fails.
 */

#include <semaphore.h>
#include <stdio.h>
#include <string.h>
#include <time.h>

int main(int count, char **arguments)
{
    sem_t semaphore;
    struct timespec long_ago = {0, 0};
    if (count != 2 || fread(&semaphore, sizeof semaphore, 1, stdin) != 1)
        return 2;
    int result = !strcmp(arguments[1], "sem_init")        ? sem_init(&semaphore, 1, 0)
                 : !strcmp(arguments[1], "sem_timedwait") ? sem_timedwait(&semaphore, &long_ago)
                                                          : sem_trywait(&semaphore);
    fwrite(&semaphore, sizeof semaphore, 1, stdout);
    return result != 0;
}
