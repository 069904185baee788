/* System calls that Python lacks or makes slowly. syscalls.py documents each function and has its Python twin.
 *
 * The functions keep no state, never block, and know nothing about Totem.
 */

#define PY_SSIZE_T_CLEAN
#include <Python.h>

#include <arpa/inet.h>
#include <errno.h>
#include <linux/futex.h>
#include <netinet/in.h>
#include <string.h>
#include <sys/socket.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

#define UDP_SEGMENT 103
#define UDP_GRO 104

#define DATAGRAM_SIZE_MAX 65536
#define READS_PER_CALL 4
#define TARGETS_PER_CALL 64

typedef union {
    struct sockaddr any;
    struct sockaddr_in v4;
    struct sockaddr_in6 v6;
} Address;

typedef struct {
    _Alignas(struct cmsghdr) char bytes[CMSG_SPACE(sizeof(int))];
} Control;

static PyObject *usage(const char *signature)
{
    return PyErr_Format(PyExc_TypeError, "invalid arguments: expected %s", signature);
}

/* Return the socket's descriptor. A closed socket yields -1, which the kernel rejects with EBADF. */
static int descriptor_of(PyObject *socket)
{
    int descriptor = PyObject_AsFileDescriptor(socket);
    if (descriptor < 0 && PyErr_ExceptionMatches(PyExc_ValueError))
        PyErr_Clear();
    return descriptor;
}

static PyObject *format_address(const Address *address)
{
    char text[INET6_ADDRSTRLEN];
    if (address->any.sa_family == AF_INET6)
        return PyUnicode_FromString(inet_ntop(AF_INET6, &address->v6.sin6_addr, text, sizeof text));
    /* inet_ntop uses sprintf, which takes longer than receiving the datagram. */
    const unsigned char *octets = (const unsigned char *)&address->v4.sin_addr;
    int length = 0;
    for (int i = 0; i < 4; i++) {
        if (octets[i] >= 100)
            text[length++] = '0' + octets[i] / 100;
        if (octets[i] >= 10)
            text[length++] = '0' + octets[i] / 10 % 10;
        text[length++] = '0' + octets[i] % 10;
        text[length++] = '.';
    }
    return PyUnicode_FromStringAndSize(text, length - 1);
}

/* Parse (numeric address, port). Return the size of the result, or 0 if `target` is anything else. */
static socklen_t parse_target(PyObject *target, Address *address)
{
    const char *text;
    int port;
    if (!PyTuple_Check(target) || !PyArg_ParseTuple(target, "si", &text, &port) || port < 0 || port > 0xFFFF) {
        PyErr_Clear();
        return 0;
    }
    memset(address, 0, sizeof *address);
    if (inet_pton(AF_INET, text, &address->v4.sin_addr) == 1) {
        address->v4.sin_family = AF_INET;
        address->v4.sin_port = htons(port);
        return sizeof address->v4;
    }
    address->v6.sin6_family = AF_INET6;
    address->v6.sin6_port = htons(port);
    return inet_pton(AF_INET6, text, &address->v6.sin6_addr) == 1 ? sizeof address->v6 : 0;
}

/* Append the datagrams of one read, which UDP_GRO may have coalesced, to `into`. Return -1 on failure. */
static int append_datagrams(PyObject *into, struct mmsghdr *read)
{
    int length = read->msg_len, step = 0, at = 0, result;
    struct cmsghdr *control = CMSG_FIRSTHDR(&read->msg_hdr);
    if (control && control->cmsg_level == IPPROTO_UDP && control->cmsg_type == UDP_GRO)
        memcpy(&step, CMSG_DATA(control), sizeof step);
    PyObject *source = format_address(read->msg_hdr.msg_name);
    if (!source)
        return -1;
    do {
        int size = 0 < step && step < length - at ? step : length - at;
        PyObject *data = PyBytes_FromStringAndSize((char *)read->msg_hdr.msg_iov->iov_base + at, size);
        PyObject *pair = data ? PyTuple_Pack(2, data, source) : NULL;
        result = pair ? PyList_Append(into, pair) : -1;
        Py_XDECREF(pair);
        Py_XDECREF(data);
        at += size;
    } while (result == 0 && at < length);
    Py_DECREF(source);
    return result;
}

static PyObject *receive_many(PyObject *Py_UNUSED(module), PyObject *const *arguments, Py_ssize_t count)
{
    /* Only the pages that the kernel fills are ever touched. */
    static _Thread_local char buffers[READS_PER_CALL][DATAGRAM_SIZE_MAX];
    if (count != 3 || !PyList_Check(arguments[1]) || !PyLong_Check(arguments[2]))
        return usage("(socket, list, int)");
    PyObject *into = arguments[1];
    int descriptor = descriptor_of(arguments[0]);
    Py_ssize_t limit = PyErr_Occurred() ? 0 : PyLong_AsSsize_t(arguments[2]);
    if (PyErr_Occurred())
        return NULL;
    while (PyList_GET_SIZE(into) < limit) {
        struct mmsghdr reads[READS_PER_CALL];
        struct iovec vectors[READS_PER_CALL];
        Address sources[READS_PER_CALL] = {0};
        Control controls[READS_PER_CALL];
        int wanted = Py_MIN(READS_PER_CALL, limit - PyList_GET_SIZE(into));
        for (int i = 0; i < wanted; i++) {
            vectors[i] = (struct iovec){buffers[i], DATAGRAM_SIZE_MAX};
            reads[i].msg_hdr = (struct msghdr){
                .msg_name = &sources[i], .msg_namelen = sizeof sources[i],
                .msg_iov = &vectors[i], .msg_iovlen = 1,
                .msg_control = &controls[i], .msg_controllen = sizeof controls[i],
            };
        }
        int received = recvmmsg(descriptor, reads, wanted, MSG_DONTWAIT, NULL);
        if (received < 0 && errno != EAGAIN)
            return PyErr_SetFromErrno(PyExc_OSError);
        for (int i = 0; i < received; i++)
            if (append_datagrams(into, &reads[i]) < 0)
                return NULL;
        if (received < wanted)
            Py_RETURN_TRUE;
    }
    Py_RETURN_FALSE;
}

static PyObject *send_to_many(PyObject *Py_UNUSED(module), PyObject *const *arguments, Py_ssize_t count)
{
    if (count != 4 || !PyBytes_Check(arguments[1]) || !PyLong_Check(arguments[2]) || !PyList_Check(arguments[3]))
        return usage("(socket, bytes, int, list)");
    PyObject *targets = arguments[3];
    int descriptor = descriptor_of(arguments[0]);
    uint16_t segment_size = PyErr_Occurred() ? 0 : PyLong_AsLong(arguments[2]);
    if (PyErr_Occurred())
        return NULL;
    struct iovec vector = {PyBytes_AS_STRING(arguments[1]), PyBytes_GET_SIZE(arguments[1])};
    struct msghdr message = {.msg_iov = &vector, .msg_iovlen = 1};
    Control control = {0};
    if (segment_size) {
        message.msg_control = &control;
        message.msg_controllen = CMSG_SPACE(sizeof segment_size);
        struct cmsghdr *header = CMSG_FIRSTHDR(&message);
        header->cmsg_level = IPPROTO_UDP;
        header->cmsg_type = UDP_SEGMENT;
        header->cmsg_len = CMSG_LEN(sizeof segment_size);
        memcpy(CMSG_DATA(header), &segment_size, sizeof segment_size);
    }
    Py_ssize_t done = 0;
    int sent;
    do {
        struct mmsghdr writes[TARGETS_PER_CALL];
        Address addresses[TARGETS_PER_CALL];
        int ready = 0;
        while (ready < TARGETS_PER_CALL && done + ready < PyList_GET_SIZE(targets)) {
            message.msg_name = &addresses[ready];
            message.msg_namelen = parse_target(PyList_GET_ITEM(targets, done + ready), &addresses[ready]);
            if (!message.msg_namelen)
                break;
            writes[ready++].msg_hdr = message;
        }
        sent = ready ? sendmmsg(descriptor, writes, ready, MSG_DONTWAIT) : 0;
        done += Py_MAX(sent, 0);
    } while (sent == TARGETS_PER_CALL);
    return PyLong_FromSsize_t(done);
}

static PyObject *futex_add(PyObject *Py_UNUSED(module), PyObject *const *arguments, Py_ssize_t count)
{
    if (count != 2 || !PyLong_Check(arguments[0]) || !PyLong_Check(arguments[1]))
        return usage("(int, int)");
    void *address = PyLong_AsVoidPtr(arguments[0]);
    long step = PyErr_Occurred() ? 0 : PyLong_AsLong(arguments[1]);
    if (PyErr_Occurred())
        return NULL;
    long operation = FUTEX_OP(FUTEX_OP_ADD, step, FUTEX_OP_CMP_LT, 0);
    if (syscall(SYS_futex, address, (long)FUTEX_WAKE_OP, (long)(step > 0), 0L, address, operation) < 0)
        return PyErr_SetFromErrno(PyExc_OSError);
    Py_RETURN_NONE;
}

static PyObject *read_clock(PyObject *Py_UNUSED(module), PyObject *const *arguments, Py_ssize_t count)
{
    if (count != 1 || !PyLong_Check(arguments[0]))
        return usage("(int)");
    long clock = PyLong_AsLong(arguments[0]);
    if (clock == -1 && PyErr_Occurred())
        return NULL;
    struct timespec now;
    if (clock_gettime(clock, &now) < 0)
        return PyErr_SetFromErrno(PyExc_OSError);
    return PyFloat_FromDouble(now.tv_sec + now.tv_nsec * 1e-9);
}

#define FUNCTION(name) {#name, (PyCFunction)(void (*)(void))name, METH_FASTCALL, NULL}

static PyMethodDef functions[] = {
    FUNCTION(receive_many), FUNCTION(send_to_many), FUNCTION(futex_add), FUNCTION(read_clock), {0},
};

static struct PyModuleDef module = {PyModuleDef_HEAD_INIT, .m_name = "_syscalls", .m_methods = functions};

PyMODINIT_FUNC PyInit__syscalls(void)
{
    return PyModuleDef_Init(&module);
}
