// Connects two TAP devices, and delays the frames that leave the first one. See network.py.
//
//     delay_line INNER OUTER MICROSECONDS
//
// Not all kernels have netem. Frames keep their offloads, so a large TCP segment is one frame.

#define _GNU_SOURCE
#include <err.h>
#include <fcntl.h>
#include <linux/if.h>
#include <linux/if_tun.h>
#include <poll.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/ioctl.h>
#include <sys/prctl.h>
#include <time.h>
#include <unistd.h>

enum { FRAME_BYTES_MAX = 66 << 10, QUEUE_LEN_MAX = 256 };

static struct frame {
    int64_t due_ns;
    ssize_t len;
    char data[FRAME_BYTES_MAX];
} queue[QUEUE_LEN_MAX];

static int64_t now_ns(void) {
    struct timespec now;
    clock_gettime(CLOCK_MONOTONIC, &now);
    return now.tv_sec * 1000000000LL + now.tv_nsec;
}

static int open_tap(const char *name) {
    struct ifreq request = {.ifr_flags = IFF_TAP | IFF_NO_PI | IFF_VNET_HDR};
    strncpy(request.ifr_name, name, IFNAMSIZ - 1);

    int tap = open("/dev/net/tun", O_RDWR | O_NONBLOCK);
    if (tap < 0 || ioctl(tap, TUNSETIFF, &request) || ioctl(tap, TUNSETOFFLOAD, TUN_F_CSUM | TUN_F_TSO4)) {
        err(1, "cannot create %s", name);
    }
    return tap;
}

// A link that is down drops its frames.
static void send_frame(int tap, const void *data, size_t len) {
    ssize_t written = write(tap, data, len);
    (void)written;
}

int main(int argc, char **argv) {
    if (argc != 4) errx(2, "usage: delay_line INNER OUTER MICROSECONDS");
    int inner = open_tap(argv[1]), outer = open_tap(argv[2]);
    int64_t delay_ns = atoll(argv[3]) * 1000;
    prctl(PR_SET_TIMERSLACK, 1);
    puts("ready");
    fflush(stdout);

    for (size_t first = 0, end = 0;;) {
        for (; first < end && queue[first % QUEUE_LEN_MAX].due_ns <= now_ns(); first++) {
            send_frame(outer, queue[first % QUEUE_LEN_MAX].data, queue[first % QUEUE_LEN_MAX].len);
        }

        int64_t wait_ns = first < end ? queue[first % QUEUE_LEN_MAX].due_ns - now_ns() : 1000000000;
        struct timespec wait = {0, 0};
        if (wait_ns > 0) wait = (struct timespec){wait_ns / 1000000000, wait_ns % 1000000000};
        struct pollfd inputs[] = {{inner, end - first < QUEUE_LEN_MAX ? POLLIN : 0, 0}, {outer, POLLIN, 0}};
        ppoll(inputs, 2, &wait, NULL);
        if ((inputs[0].revents | inputs[1].revents) & POLLERR) return 0; // A device was deleted.

        if (inputs[0].revents) {
            struct frame *frame = &queue[end % QUEUE_LEN_MAX];
            frame->len = read(inner, frame->data, sizeof frame->data);
            frame->due_ns = now_ns() + delay_ns;
            end += frame->len > 0;
        }
        if (inputs[1].revents) {
            static char data[FRAME_BYTES_MAX];
            ssize_t len = read(outer, data, sizeof data);
            if (len > 0) send_frame(inner, data, len);
        }
    }
}
