/* Reads or writes numbered messages with libqb.
 *
 * Usage: ring_peer read|write PATH RING_SIZE MESSAGE_SIZE COUNT
 */
#include <qb/qbrb.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

int main(int argc, char **argv)
{
    static uint32_t message[4096];
    if (argc != 6)
        return 2;
    alarm(120);
    int writes = strcmp(argv[1], "write") == 0;
    qb_ringbuffer_t *ring = qb_rb_open(argv[2], atoi(argv[3]), QB_RB_FLAG_SHARED_PROCESS, sizeof(int32_t));
    if (!ring) {
        perror(argv[2]);
        return 1;
    }
    ssize_t size = atoi(argv[4]);
    for (uint32_t number = 0, count = atoi(argv[5]); number < count; number++) {
        if (writes) {
            message[0] = number;
            for (unsigned attempt = 1; qb_rb_chunk_write(ring, message, size) < 0; attempt++)
                if (attempt % 10000 == 0)
                    usleep(50);
        } else if (qb_rb_chunk_read(ring, message, sizeof message, -1) != size) {
            fprintf(stderr, "message %u is corrupt\n", number);
            return 1;
        } else if (message[0] != number) {
            fprintf(stderr, "expected message %u, got %u\n", number, message[0]);
            return 1;
        } else {
            /* Stay slower than the daemon, so that the buffer is full. */
            for (volatile int spin = 0; spin < 12000; spin++)
                ;
        }
    }
    return 0;
}
