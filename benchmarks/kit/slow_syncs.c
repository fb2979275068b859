/* Becomes PROGRAM, whose fsync() and fdatasync() then begin DELAY_MS late. Both are given by -D.
 *
 * The kernel holds each such call until a child of this process lets it go on: see
 * seccomp_unotify(2), of Linux 5.5. A preloaded library would not reach etcd, which is in Go, and
 * strace slows etcd's other system calls down, too.
 */
#include <err.h>
#include <linux/filter.h>
#include <linux/seccomp.h>
#include <signal.h>
#include <stddef.h>
#include <sys/ioctl.h>
#include <sys/prctl.h>
#include <sys/syscall.h>
#include <unistd.h>

enum { SYNCS_AT_ONCE = 4 };

static void delay_syncs(int listener, pid_t parent) {
    prctl(PR_SET_PDEATHSIG, SIGKILL);
    while (getppid() == parent) {
        struct seccomp_notif call = {0};
        if (ioctl(listener, SECCOMP_IOCTL_NOTIF_RECV, &call) < 0) continue; /* it was interrupted */
        usleep(1000 * DELAY_MS);
        struct seccomp_notif_resp go_on = {.id = call.id, .flags = SECCOMP_USER_NOTIF_FLAG_CONTINUE};
        ioctl(listener, SECCOMP_IOCTL_NOTIF_SEND, &go_on);
    }
    _exit(0);
}

int main(int argc, char **argv) {
    struct sock_filter steps[] = {
        BPF_STMT(BPF_LD | BPF_W | BPF_ABS, offsetof(struct seccomp_data, nr)),
        BPF_JUMP(BPF_JMP | BPF_JEQ | BPF_K, SYS_fsync, 2, 0),
        BPF_JUMP(BPF_JMP | BPF_JEQ | BPF_K, SYS_fdatasync, 1, 0),
        BPF_STMT(BPF_RET | BPF_K, SECCOMP_RET_ALLOW),
        BPF_STMT(BPF_RET | BPF_K, SECCOMP_RET_USER_NOTIF),
    };
    struct sock_fprog filter = {sizeof steps / sizeof *steps, steps};
    prctl(PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0);
    int listener =
        syscall(SYS_seccomp, SECCOMP_SET_MODE_FILTER, SECCOMP_FILTER_FLAG_NEW_LISTENER, &filter);
    if (listener < 0) err(1, "cannot delay syncs");
    pid_t parent = getpid();
    for (int made = 0; made < SYNCS_AT_ONCE; made++)
        if (fork() == 0) delay_syncs(listener, parent);
    argv[0] = PROGRAM;
    execvp(PROGRAM, argv);
    err(1, "%s", PROGRAM);
}
