// Makes a process leak memory, descriptors, threads and disk space. test_planted.py loads it with LD_PRELOAD.

#include <pthread.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

enum { MIB = 1 << 20 };

// The compiler would remove an allocation that nothing refers to.
static char *volatile block;

static void *wait_forever(void *unused) {
    for (;;) pause();
    return unused;
}

// Leaks 8 MiB of memory, 8 descriptors, 2 threads and 4 MiB of disk space a second.
static void *leak(void *unused) {
    for (;;) {
        block = memset(malloc(4 * MIB), 1, 4 * MIB);
        FILE *file = tmpfile();
        fwrite(block, MIB, 2, file);
        for (int count = 0; count < 3; count++) dup(fileno(file));
        pthread_t thread;
        pthread_create(&thread, NULL, wait_forever, NULL);
        usleep(500 * 1000);
    }
    return unused;
}

__attribute__((constructor)) static void start(void) {
    pthread_t thread;
    pthread_create(&thread, NULL, leak, NULL);
}
