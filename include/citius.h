// The C library of Citius. Guide: docs/libraries.md. Generated from ffi/c; do not edit.
//
// - Functions return 0 or more if they succeed, and a negative errno number if they fail. citius_last_error() then has
//   the message. Arguments that are NULL, and others that cannot be right, are refused with -EINVAL.
// - Strings are UTF-8 and end with a NUL. Paths are absolute, as the citius command shows them.
// - Every handle can be used by any number of threads at the same time, until one of them frees it. Objects live on as
//   long as others need them, so handles can be freed in any order.
// - Structs that begin with struct_size must have it set to their sizeof, and all other fields to 0 or a value.
// - A child of fork() must connect anew, and must not use handles of its parent.

#ifndef CITIUS_H
#define CITIUS_H

#include <stddef.h>
#include <stdint.h>

// The version of this interface, and the number at the end of the library's SONAME. It changes only if programs must
// be compiled again.
#define CITIUS_API_VERSION 1

// Ranges of one citius_preadv() at most.
#define CITIUS_RANGES_MAX 65536

// Write type: the file is complete in the under-store when citius_writer_close() returns, and cached. The default.
#define CITIUS_WRITE_CACHE_THROUGH 1

// Write type: the file is complete in the under-store when citius_writer_close() returns, and not cached.
#define CITIUS_WRITE_THROUGH 2

// Write type: the file is only in the memory of workers, and lost when they lose it.
#define CITIUS_WRITE_MUST_CACHE 3

// Write type: the file survives the crash of any one machine when citius_writer_close() returns, and is written to the
// under-store in the background.
#define CITIUS_WRITE_ASYNC_THROUGH 4

// Kind of a file.
#define CITIUS_FILE 1

// Kind of a directory.
#define CITIUS_DIRECTORY 2

// The file is complete in the under-store; so is every directory.
#define CITIUS_PERSISTED 1

// The file is only in the memory of workers.
#define CITIUS_MEMORY_ONLY 2

// The file was only in the memory of workers, and every copy is lost.
#define CITIUS_LOST 3

// The file was written with CITIUS_WRITE_ASYNC_THROUGH, and has not reached the under-store yet.
#define CITIUS_PENDING 4

// Options of one citius_mount() at most.
#define CITIUS_MOUNT_OPTIONS_MAX 1024

// Reads that a queue may hold at most.
#define CITIUS_QUEUE_ENTRIES_MAX 65536

// Threads that a queue may have at most.
#define CITIUS_QUEUE_THREADS_MAX 256

// A connection to one cluster. A program needs only one, for all its threads.
typedef struct citius_client citius_client;

// A file open for reading. It stays at the version that it first returned bytes or the size of.
typedef struct citius_file citius_file;

// The entries of a directory, one after the other.
typedef struct citius_listing citius_listing;

// A whole file, or a part of one, in contiguous memory.
typedef struct citius_mapping citius_mapping;

// A queue of asynchronous reads, used like io_uring: submit a batch of reads, do something else, and take the
// completions.
//
// All submitted reads are in flight at once, and none waits for another. A fixed number of threads copy their
// bytes. Bytes that are already mapped into this process are faster read by citius_pread(): the
// queue adds the time to wake a thread.
typedef struct citius_queue citius_queue;

// A file being written. No reader sees the changes before it is closed or synced. If the program exits before
// that, they are discarded, and an exit status of 0 becomes 1.
typedef struct citius_writer citius_writer;

// Options of citius_connect(). Fields that are NULL or 0 have defaults.
typedef struct {
    // sizeof(citius_connect_options).
    size_t struct_size;
    // Home directory of a Citius that runs on this machine. Default: the environment variable CITIUS_HOME, or citius
    // in the user's data directory.
    const char *home;
    // HOST:PORT of the master. Default: CITIUS_MASTER, or the master that runs in the home directory.
    const char *master;
    // File with the cluster's token. Default: CITIUS_TOKEN_FILE, or the token in the home directory.
    const char *token_file;
    // Time limit of a call in milliseconds, including its retries. Default: 30 seconds.
    uint32_t timeout_ms;
    // Time limit in milliseconds of calls that wait for whole blocks to reach or leave an under-store: maps, loads and
    // writes. Default: 10 minutes.
    uint32_t transfer_timeout_ms;
} citius_connect_options;

// A part of a file, and the buffer for its bytes.
typedef struct {
    // Receives the bytes.
    void *buffer;
    // Bytes to read.
    size_t length;
    // Offset in the file, in bytes.
    uint64_t offset;
} citius_range;

// Options of citius_create(). Fields that are 0 have defaults.
typedef struct {
    // sizeof(citius_create_options).
    size_t struct_size;
    // 1 to replace an existing file, which happens atomically when the writer is closed. Default: fail with -EEXIST.
    int overwrite;
    // 1 to create missing parent directories.
    int parents;
    // One of CITIUS_WRITE_*. Default: CITIUS_WRITE_CACHE_THROUGH.
    uint32_t write_type;
    // Block size in bytes, a multiple of 2 MiB. Default: 64 MiB.
    uint32_t block_bytes;
} citius_create_options;

// Metadata of a file or directory.
typedef struct {
    // sizeof(citius_info). Set it before the call.
    size_t struct_size;
    // Length of a file in bytes; 0 for a directory.
    uint64_t length;
    // Time of the last change in milliseconds since 1970.
    uint64_t modified_ms;
    // CITIUS_FILE or CITIUS_DIRECTORY.
    uint32_t kind;
    // CITIUS_PERSISTED, CITIUS_PENDING, CITIUS_MEMORY_ONLY or CITIUS_LOST.
    uint32_t persistence;
    // Block size of a file in bytes; 0 for a directory.
    uint32_t block_bytes;
    // 1 for a mount point, otherwise 0.
    uint32_t is_mount;
} citius_info;

// An option of an under-store.
typedef struct {
    // Its name, such as aws_region.
    const char *name;
    // Its value.
    const char *value;
} citius_mount_option;

// Options of citius_mount(). Fields that are NULL or 0 have defaults.
typedef struct {
    // sizeof(citius_mount_options).
    size_t struct_size;
    // Options of the under-store, such as its access keys.
    const citius_mount_option *options;
    // Number of these options.
    size_t option_count;
    // 1 to refuse writes.
    int read_only;
    // 0.
    int reserved;
} citius_mount_options;

// A read to submit.
typedef struct {
    // The file. It may be closed as soon as the read is accepted.
    const citius_file *file;
    // Receives the bytes. Neither free nor use it before the completion.
    void *buffer;
    // Bytes to read.
    size_t length;
    // Offset in the file, in bytes.
    uint64_t offset;
    // Returned in the completion.
    uint64_t user_data;
} citius_read;

// The result of a read.
typedef struct {
    // As submitted.
    uint64_t user_data;
    // As citius_pread() returns it: the number of bytes, or a negative errno number.
    int64_t result;
} citius_completion;

#ifdef __cplusplus
extern "C" {
#endif // __cplusplus

// The message of the last call that failed in this thread: the path or address, the reason, and often what to do. An
// empty string if none has failed. Valid until the next call of the library in the same thread.
const char *citius_last_error(void);

// The CITIUS_API_VERSION of the library that the program runs with.
uint32_t citius_api_version(void);

// Connects to a cluster, which the options or the environment name as for the citius command. options may be NULL.
//
// Errors: -ENOTCONN if Citius does not run there, -EACCES if the token is wrong, -ENOENT if there is no home.
int citius_connect(const citius_connect_options *options, citius_client **client);

// Frees a client. Its files, maps, writers and listings stay usable. NULL is ignored.
void citius_disconnect(citius_client *client);

// Opens a file for reading.
//
// Errors: -ENOENT, -EISDIR.
int citius_open(const citius_client *client, const char *path, citius_file **file);

// Returns the size of a file in bytes.
int64_t citius_size(const citius_file *file);

// Reads up to length bytes, starting at offset. Returns the number of bytes read, which is less than length only at
// the end of the file, and 0 past it. Reading bytes that this process has mapped takes no system call.
//
// Errors: -ESTALE if the file was replaced; open it again. -ETIMEDOUT, -ENOTCONN, -EIO.
int64_t citius_pread(const citius_file *file, void *buffer, size_t length, uint64_t offset);

// Reads many ranges of a file at once, from all workers that have them in parallel. Unlike preadv(2), each range has
// an offset of its own. Buffers must not overlap. Returns the total number of bytes read; a range that reaches past
// the end of the file is filled only up to there.
//
// Errors: as citius_pread().
int64_t citius_preadv(const citius_file *file, const citius_range *ranges, size_t count);

// Maps a whole file into contiguous, read-only memory, which all processes of the machine share. Nothing is copied.
// The worker of this machine first fetches any data that it lacks.
//
// The bytes never change, and stay valid until citius_unmap(), even after the file or the client is closed, the file
// is deleted, or the worker ends.
//
// Errors: -EOPNOTSUPP if no worker runs on this machine. -ENOSPC if the file does not fit into the worker's memory.
// citius_pread() works in both cases. Otherwise as citius_pread().
int citius_map(const citius_file *file, citius_mapping **mapping);

// Like citius_map(), for up to length bytes from offset on. The mapping ends at the latest where the block or the file
// ends: see citius_mapping_size(). The worker needs room only for that block, so the file can have any size.
//
// Errors: as citius_map().
int citius_view(const citius_file *file, uint64_t offset, size_t length, citius_mapping **mapping);

// Returns the first byte of a mapping. Not NULL for an empty file, but then nothing may be read there.
const uint8_t *citius_mapping_data(const citius_mapping *mapping);

// Returns the size of a mapping in bytes.
size_t citius_mapping_size(const citius_mapping *mapping);

// Frees a map. Its bytes must not be used any more. NULL is ignored.
void citius_unmap(citius_mapping *mapping);

// Closes a file. Its maps, and reads that a queue has accepted, stay valid. NULL is ignored.
void citius_close(citius_file *file);

// Creates a file for writing from start to end. options may be NULL.
//
// Errors: -EEXIST, -ENOENT if the parent directory does not exist, -EBUSY if another writer has the path, -EROFS.
int citius_create(const citius_client *client, const char *path, const citius_create_options *options, citius_writer **writer);

// Opens a file to append to it, write anywhere in it or truncate it. It is created if it is missing, and emptied if
// overwrite is set. The changes wait in TMPDIR. options may be NULL.
//
// Errors: as citius_create().
int citius_edit(const citius_client *client, const char *path, const citius_create_options *options, citius_writer **writer);

// Appends bytes to a file. Returns length: it writes all bytes or fails. After a failure, all later calls with this
// writer fail too.
//
// Errors: -ENOSPC, -ECANCELED if the file was deleted meanwhile, -ETIMEDOUT, -ENOTCONN, -EIO.
int64_t citius_write(citius_writer *writer, const void *buffer, size_t length);

// As citius_write(), at an offset in bytes. A gap reads as zeros. Only a writer of citius_edit() can go back.
int64_t citius_pwrite(citius_writer *writer, const void *buffer, size_t length, uint64_t offset);

// Cuts a file of citius_edit() to a length in bytes, or extends it with zeros.
//
// Errors: as citius_write().
int citius_writer_truncate(citius_writer *writer, uint64_t length);

// As citius_writer_close(), but the writer stays open. Each call after a change writes the whole file anew.
int citius_writer_sync(citius_writer *writer);

// Completes a file and frees the writer, also if it fails. When this returns 0, the data is where the write type
// requires it, and readers see the file.
//
// Errors: as citius_write(); -EBUSY if another client has changed a file that this one has not only appended to. The
// file is then not acknowledged.
int citius_writer_close(citius_writer *writer);

// Discards a file and frees the writer. NULL is ignored.
void citius_writer_abort(citius_writer *writer);

// Writes the metadata of a file or directory to info.
//
// Errors: -ENOENT.
int citius_stat(const citius_client *client, const char *path, citius_info *info);

// Starts to list a directory, in the order of names. The entries are fetched in pages, so a directory may have any
// size.
int citius_list(const citius_client *client, const char *path, citius_listing **listing);

// Returns 1 and the next entry of a directory, or 0 after the last one. name is valid until the next call with this
// listing. info may be NULL.
//
// Errors: -ENOENT, -ENOTDIR. The listing ends after an error.
int citius_list_next(citius_listing *listing, const char **name, citius_info *info);

// Frees a listing, which may be unfinished. NULL is ignored.
void citius_list_close(citius_listing *listing);

// Creates a directory. If parents is not 0, also creates missing parent directories, and succeeds if the directory
// exists.
//
// Errors: -EEXIST, -ENOENT if the parent directory does not exist.
int citius_mkdir(const citius_client *client, const char *path, int parents);

// Renames a file or directory. If overwrite is not 0, replaces an existing file.
//
// Errors: -ENOENT, -EEXIST, -EXDEV if the paths are in different mounts.
int citius_rename(const citius_client *client, const char *from, const char *to, int overwrite);

// Deletes a file or an empty directory. If recursive is not 0, deletes a directory with all its contents.
//
// Errors: -ENOENT, -ENOTEMPTY.
int citius_delete(const citius_client *client, const char *path, int recursive);

// Mounts an under-store, such as a folder or s3://bucket/prefix, at a path. options may be NULL.
//
// Errors: -EACCES if the token does not allow it, or what the under-store answers.
int citius_mount(const citius_client *client, const char *path, const char *uri, const citius_mount_options *options);

// Removes a mount. The files remain in the under-store.
//
// Errors: -ENOENT.
int citius_unmount(const citius_client *client, const char *path);

// Loads a file into the memory of its workers, and returns when it is there.
//
// Errors: -ENOSPC if the file does not fit, or if another program wrote it a moment ago; otherwise as citius_open()
// and citius_pread().
int citius_load(const citius_client *client, const char *path);

// Drops the cached data of a file from the memory of all workers, and returns its size in bytes. The file stays in the
// under-store. Data that is only in memory is not dropped.
//
// Errors: as citius_open().
int64_t citius_free(const citius_client *client, const char *path);

// Creates a queue for up to entries reads, from their submission until their completions are taken. threads is the
// number of threads that copy bytes, 0 for 4.
//
// Errors: -EAGAIN or -EMFILE if the system has no thread or descriptor left.
int citius_queue_create(uint32_t entries, uint32_t threads, citius_queue **queue);

// Submits reads, and returns without waiting for them. Returns how many were accepted, always the first ones. The
// others did not fit: take completions, and submit them again.
//
// Errors: -EAGAIN if none fits, -EINVAL if any has an invalid argument. Then none was accepted.
int64_t citius_queue_submit(citius_queue *queue, const citius_read *reads, size_t count);

// Takes up to count completions, in the order in which the reads ended, and returns their number. Waits for the first
// one: up to timeout_ms milliseconds, without limit if it is negative, not at all if it is 0. Returns 0 if the time is
// over, or if no read is left to wait for.
//
// If a read failed, citius_last_error() is about the last one that did among those returned.
int64_t citius_queue_wait(citius_queue *queue, citius_completion *completions, size_t count, int timeout_ms);

// Returns a descriptor that is readable while there are completions to take, for poll(2) and epoll(7). It belongs to
// the queue: neither read nor close it. With edge-triggered notification, take completions until there are none.
int citius_queue_eventfd(const citius_queue *queue);

// Frees a queue. Cancels its reads: no buffer is written to
// afterwards. NULL is ignored.
void citius_queue_close(citius_queue *queue);

#ifdef __cplusplus
}  // extern "C"
#endif  // __cplusplus

#endif  /* CITIUS_H */
