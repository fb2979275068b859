/* marram._library: the one shared library that holds every compiled module.
 *
 * Loading it takes as long as loading three of its modules would, each from a file of its own.
 * Python finds only one module in a file, so compiled.py asks create() for the others.
 *
 * setup.py defines EACH_MODULE(DO) as DO("marram.a.b", init_marram_a_b) DO(...) ...
 * Threading: with the GIL.
 */
#include <Python.h>

#define DECLARE(name, init) PyObject *init(void);
EACH_MODULE(DECLARE)

#define ENTRY(name, init) {name, init},
static const struct {
    const char *name;
    PyObject *(*init)(void); /* returns the module's definition (PEP 489) */
} modules[] = {EACH_MODULE(ENTRY)};

#define SPACED(name, init) name " "

static PyObject *create(PyObject *self, PyObject *args) {
    const char *name;
    PyObject *spec;
    if (!PyArg_ParseTuple(args, "sO", &name, &spec))
        return NULL;
    for (size_t i = 0; i < Py_ARRAY_LENGTH(modules); i++) {
        if (strcmp(name, modules[i].name) == 0) {
            PyObject *definition = modules[i].init();
            return definition ? PyModule_FromDefAndSpec((PyModuleDef *)definition, spec) : NULL;
        }
    }
    return PyErr_Format(PyExc_ImportError, "%s was not compiled", name);
}

static PyObject *names(PyObject *self, PyObject *unused) {
    return PyUnicode_FromString(EACH_MODULE(SPACED));
}

static PyMethodDef functions[] = {
    {"create", create, METH_VARARGS, "create(name, spec): a module that is yet to be executed."},
    {"names", names, METH_NOARGS, "The names of the modules, with spaces between them."},
    {NULL},
};

static PyModuleDef library = {PyModuleDef_HEAD_INIT, "marram._library", NULL, 0, functions};

PyMODINIT_FUNC PyInit__library(void) { return PyModuleDef_Init(&library); }
