/* Hides select() from libfaketime, by making the system call itself. See clock.rs. */
#define _GNU_SOURCE
#include <sys/select.h>
#include <sys/syscall.h>
#include <sys/time.h>
#include <unistd.h>

int select(int count, fd_set *read, fd_set *write, fd_set *except, struct timeval *timeout) {
    struct timespec left;
    if (timeout)
        TIMEVAL_TO_TIMESPEC(timeout, &left);
    return syscall(SYS_pselect6, count, read, write, except, timeout ? &left : NULL, NULL);
}
