// A disk with a volatile write cache, as a FUSE file for a loop device. See disk.py.
//
//     volatile_disk BACKING_FILE MOUNT_POINT
//
// It takes one-letter commands on standard input, and responds to each with a line:
//
//     h   Holds back flushes, which the next cut then interrupts.
//     c   Cuts the power. Each sector that was written since the last flush keeps a random one of
//         its versions. Prints the bytes that were lost. All writes fail from then on.
//     r   Restores the power.
//
// It exits at the end of its input.

#define _GNU_SOURCE
#include <err.h>
#include <errno.h>
#include <fcntl.h>
#include <linux/fuse.h>
#include <poll.h>
#include <stdbool.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mount.h>
#include <sys/stat.h>
#include <sys/uio.h>
#include <time.h>
#include <unistd.h>

enum { SECTOR_BYTES = 512, PAGE_BYTES = 4096, REQUEST_BYTES_MAX = 1 << 20, HELD_MAX = 256 };

// A write that was not flushed. It is in the backing file already.
struct cached_write {
    off_t offset;
    size_t len;
    char *before;
    char *after;
};

static int fuse, backing;
static off_t disk_bytes;
static bool has_power = true;
static bool holds_flushes;
static struct fuse_in_header held[HELD_MAX];
static size_t held_len;
static struct cached_write *cache;
static size_t cache_len, cache_capacity;

static void *checked(void *memory) {
    if (!memory) err(1, "cannot allocate memory");
    return memory;
}

static void load(void *data, size_t len, off_t offset) {
    if (pread(backing, data, len, offset) != (ssize_t)len) err(1, "cannot read the backing file");
}

static void store(const void *data, size_t len, off_t offset) {
    if (pwrite(backing, data, len, offset) != (ssize_t)len) err(1, "cannot write the backing file");
}

static void write_cached(const void *data, size_t len, off_t offset) {
    if (cache_len == cache_capacity) {
        cache_capacity = 2 * cache_capacity + 64;
        cache = checked(realloc(cache, cache_capacity * sizeof *cache));
    }

    struct cached_write entry = {offset, len, checked(malloc(len)), checked(malloc(len))};
    load(entry.before, len, offset);
    memcpy(entry.after, data, len);
    cache[cache_len++] = entry;
    store(data, len, offset);
}

static void empty_cache(void) {
    for (size_t i = 0; i < cache_len; i++) {
        free(cache[i].before);
        free(cache[i].after);
    }
    cache_len = 0;
}

// Takes all cached writes back, and repeats a random part of them. Returns the bytes of the rest.
static size_t cut_power(void) {
    static const int kept_percents[] = {0, 30, 70, 95};
    int kept_percent = kept_percents[rand() % 4];
    size_t unit = rand() % 2 ? SECTOR_BYTES : PAGE_BYTES;

    for (size_t i = cache_len; i-- > 0;) store(cache[i].before, cache[i].len, cache[i].offset);

    size_t lost_bytes = 0;
    for (size_t i = 0; i < cache_len; i++) {
        for (size_t start = 0; start < cache[i].len; start += unit) {
            size_t len = cache[i].len - start < unit ? cache[i].len - start : unit;
            if (rand() % 100 < kept_percent) {
                store(cache[i].after + start, len, cache[i].offset + start);
            } else {
                lost_bytes += len;
            }
        }
    }

    empty_cache();
    has_power = false;
    return lost_bytes;
}

static void respond(const struct fuse_in_header *request, int error, void *body, size_t len) {
    struct fuse_out_header header = {sizeof header + len, -error, request->unique};
    struct iovec parts[] = {{&header, sizeof header}, {body, len}};
    if (writev(fuse, parts, 2) < 0 && errno != ENOENT) warn("cannot respond");
}

static void serve(const struct fuse_in_header *request) {
    const void *arguments = request + 1;
    bool is_change = request->opcode == FUSE_WRITE || request->opcode == FUSE_FSYNC ||
                     request->opcode == FUSE_FALLOCATE;
    if (is_change && !has_power) return respond(request, EIO, NULL, 0);

    switch (request->opcode) {
    case FUSE_INIT: {
        struct fuse_init_out init = {
            .major = 7,
            .minor = 31,
            .flags = FUSE_BIG_WRITES | FUSE_MAX_PAGES,
            .max_write = REQUEST_BYTES_MAX,
            .max_pages = REQUEST_BYTES_MAX / PAGE_BYTES,
        };
        return respond(request, 0, &init, sizeof init);
    }
    case FUSE_GETATTR:
    case FUSE_SETATTR: {
        struct fuse_attr_out attributes = {
            .attr_valid = 1 << 30,
            .attr = {.ino = 1, .size = disk_bytes, .mode = S_IFREG | 0600, .nlink = 1},
        };
        return respond(request, 0, &attributes, sizeof attributes);
    }
    case FUSE_STATFS: {
        struct fuse_statfs_out statfs = {.st = {.bsize = PAGE_BYTES, .frsize = PAGE_BYTES}};
        return respond(request, 0, &statfs, sizeof statfs);
    }
    case FUSE_OPEN: {
        struct fuse_open_out opened = {.open_flags = FOPEN_DIRECT_IO};
        return respond(request, 0, &opened, sizeof opened);
    }
    case FUSE_READ: {
        static char data[REQUEST_BYTES_MAX];
        const struct fuse_read_in *read = arguments;
        ssize_t len = pread(backing, data, read->size, read->offset);
        return respond(request, len < 0 ? errno : 0, data, len < 0 ? 0 : len);
    }
    case FUSE_WRITE: {
        const struct fuse_write_in *write = arguments;
        write_cached(write + 1, write->size, write->offset);
        struct fuse_write_out written = {.size = write->size};
        return respond(request, 0, &written, sizeof written);
    }
    case FUSE_FSYNC:
        if (holds_flushes) {
            if (held_len == HELD_MAX) errx(1, "too many flushes at once");
            held[held_len++] = *request;
            return;
        }
        empty_cache();
        return respond(request, 0, NULL, 0);
    case FUSE_FALLOCATE: {
        // A discard takes effect at once, as if it had been flushed.
        const struct fuse_fallocate_in *range = arguments;
        int mode = FALLOC_FL_PUNCH_HOLE | FALLOC_FL_KEEP_SIZE;
        int error = fallocate(backing, mode, range->offset, range->length) ? errno : 0;
        return respond(request, error, NULL, 0);
    }
    case FUSE_FLUSH:
    case FUSE_RELEASE:
        return respond(request, 0, NULL, 0);
    case FUSE_FORGET:
    case FUSE_BATCH_FORGET:
    case FUSE_INTERRUPT:
        return;
    default:
        return respond(request, ENOSYS, NULL, 0);
    }
}

static void mount_at(const char *path) {
    fuse = open("/dev/fuse", O_RDWR);
    if (fuse < 0) err(1, "cannot open /dev/fuse");

    char options[80];
    snprintf(options, sizeof options, "fd=%d,rootmode=100600,user_id=0,group_id=0", fuse);
    if (mount("volatile-disk", path, "fuse", 0, options)) err(1, "cannot mount %s", path);
}

int main(int argc, char **argv) {
    if (argc != 3) errx(2, "usage: volatile_disk BACKING_FILE MOUNT_POINT");
    srand(time(NULL) ^ getpid());
    setlinebuf(stdout);

    struct stat file;
    backing = open(argv[1], O_RDWR);
    if (backing < 0 || fstat(backing, &file)) err(1, "cannot open %s", argv[1]);
    disk_bytes = file.st_size;
    mount_at(argv[2]);
    puts("ready");

    struct pollfd inputs[] = {{STDIN_FILENO, POLLIN, 0}, {fuse, POLLIN, 0}};
    while (poll(inputs, 2, -1) > 0) {
        if (inputs[0].revents) {
            char command;
            if (read(STDIN_FILENO, &command, 1) != 1) break;
            has_power = true;
            holds_flushes = command == 'h';
            printf("%zu\n", command == 'c' ? cut_power() : 0);
            while (!holds_flushes && held_len > 0) respond(&held[--held_len], EIO, NULL, 0);
            continue;
        }

        static _Alignas(8) char request[REQUEST_BYTES_MAX + 2 * PAGE_BYTES];
        if (read(fuse, request, sizeof request) > 0) {
            serve((const struct fuse_in_header *)request);
        } else if (errno == ENODEV) {
            break;
        }
    }
    return 0;
}
