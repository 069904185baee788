/* Makes tracebacks of the compiled modules name the installed source files.
 *
 * mypyc builds in the path that a module had while it was compiled. Python finds no source under that path, or that of
 * another version. The linker's option --wrap sends mypyc's calls of PyCode_NewEmpty here.
 */

#include <Python.h>
#include <dlfcn.h>
#include <limits.h>

/* SOURCE in compiling.py. The shared library is installed where this directory's contents are. */
static const char SOURCE[] = "src/";

PyCodeObject *__real_PyCode_NewEmpty(const char *file, const char *function, int line);

PyCodeObject *__wrap_PyCode_NewEmpty(const char *file, const char *function, int line)
{
    char path[PATH_MAX];
    Dl_info library;
    if (strncmp(file, SOURCE, strlen(SOURCE)) == 0 && dladdr(SOURCE, &library) && library.dli_fname) {
        const char *slash = strrchr(library.dli_fname, '/');
        int length = slash ? (int)(slash + 1 - library.dli_fname) : 0;
        if (snprintf(path, sizeof path, "%.*s%s", length, library.dli_fname, file + strlen(SOURCE)) < (int)sizeof path)
            file = path;
    }
    return __real_PyCode_NewEmpty(file, function, line);
}
