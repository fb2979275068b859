# Changes a bytes object in place. Like CPython, do that only while it has a single reference.
#
# A string that grows is allocated with spare room. A bytes object has no field for its capacity, so
# the capacity follows from the length: lengthened() asks realloc() for the same size again and
# again, and realloc() then returns the same block at once.
#
# Threading: with the GIL. No function here runs Python code or lets another thread run.

from cpython.object cimport PyObject

cdef extern from *:
    """
    static int marram_is_unshared(PyObject* string) {
        return PyBytes_CheckExact(string) && Py_REFCNT(string) == 1;
    }

    /* Pad the string with zeros, and return its new address. Unlike with _PyBytes_Resize(), the
       string is unchanged if there is no memory; the result is then NULL. */
    static PyObject* marram_lengthened(PyObject* string, size_t size, size_t capacity) {
        size_t before = PyBytes_GET_SIZE(string);
        string = PyObject_Realloc(string, sizeof(PyBytesObject) + capacity);
        if (string != NULL) {
            /* One more zero follows the last byte of every bytes object. */
            memset(PyBytes_AS_STRING(string) + before, 0, size - before + 1);
            Py_SET_SIZE((PyVarObject*)string, size);
        }
        return string;
    }

    #pragma GCC diagnostic push
    #pragma GCC diagnostic ignored "-Wdeprecated-declarations"
    /* Write into the string, and drop its cached hash. */
    static void marram_write_into(PyObject* string, size_t at, const char* data, size_t size) {
        memcpy(PyBytes_AS_STRING(string) + at, data, size);
        ((PyBytesObject*)string)->ob_shash = -1;
    }
    #pragma GCC diagnostic pop
    """
    bint is_unshared "marram_is_unshared"(PyObject* string) noexcept
    PyObject* lengthened "marram_lengthened"(
        PyObject* string, size_t size, size_t capacity
    ) noexcept
    void write_into "marram_write_into"(
        PyObject* string, size_t at, const char* data, size_t size
    ) noexcept


cdef inline Py_ssize_t capacity_of(Py_ssize_t size) noexcept:
    """Round a length up by less than an eighth: to 1024, 1152, 1280, ... 2048, 2304, and so on."""
    cdef Py_ssize_t step = 1
    while 16 * step < size:
        step *= 2
    return (size + step - 1) & -step
