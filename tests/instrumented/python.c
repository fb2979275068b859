/* Python with the sanitizers' runtime, for `make test-sanitized`.
 *
 * LD_PRELOAD would not reach the processes that marram starts, which get an environment of their
 * own, and it would reach Redis and PostgreSQL. Each process writes what it finds to REPORTS.PID.
 */
#include <Python.h>

const char *__asan_default_options(void) {
    /* Python frees little when it exits. Tests ask for more memory than there is, on purpose. */
    return "log_path=" REPORTS ":detect_leaks=0:allocator_may_return_null=1:quarantine_size_mb=64";
}

const char *__ubsan_default_options(void) {
    return "log_path=" REPORTS ":print_stacktrace=1";
}

int main(int count, char **arguments) {
    setenv("PYTHONMALLOC", "malloc", 1); /* its own allocator would hide the ends of objects */
    return Py_BytesMain(count, arguments);
}
