/* Python with the sanitizers' runtime, for `make test-sanitized`.
 *
 * LD_PRELOAD would not reach the processes that marram starts, which get an environment of their
 * own, and it would reach Redis and PostgreSQL. Each process writes what it finds to REPORTS.PID.
 */
#include <Python.h>
#include <dlfcn.h>

const char *__asan_default_options(void) {
    /* Python frees little when it exits. Tests ask for more memory than there is, on purpose.
     * The library that simulates disks' faults is preloaded, and passes its calls on. */
    return "log_path=" REPORTS ":detect_leaks=0:allocator_may_return_null=1:quarantine_size_mb=64"
           ":verify_asan_link_order=0";
}

const char *__ubsan_default_options(void) {
    return "print_stacktrace=1";
}

int main(int count, char **arguments) {
    setenv("PYTHONMALLOC", "malloc", 1); /* its own allocator would hide the ends of objects */
    /* Beside AddressSanitizer, GCC's UBSan ignores log_path, and would write to stderr. */
    void *ubsan = dlopen("libubsan.so.1", RTLD_NOW | RTLD_NOLOAD);
    if (ubsan) ((void (*)(const char *))dlsym(ubsan, "__sanitizer_set_report_path"))(REPORTS "-undefined");
    return Py_BytesMain(count, arguments);
}
