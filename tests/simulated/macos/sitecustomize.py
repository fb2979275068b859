"""A simulated macOS: with this folder on PYTHONPATH, Python on Linux behaves like Python on a Mac.

    PYTHONPATH=tests/simulated/macos python ...

* The names that macOS's Python lacks are removed, and so are /proc and /sys.
* What macOS has instead is built from Linux's calls: F_FULLFSYNC, F_GETPATH, LOCAL_PEERCRED,
  LOCAL_PEERPID, TCP_KEEPALIVE and proc_pidinfo().
* Calls that both have behave as in XNU's source, where marram would notice the difference.
* marram runs interpreted, and every Python process that this one starts is simulated as well.

Not simulated: APFS, kqueue, the sizes of socket buffers, and Apple's frameworks after fork().
"""

from __future__ import annotations

import builtins
import ctypes
import errno
import fcntl
import io
import mmap
import os
import posix
import re
import resource
import select
import selectors
import signal
import socket
import stat
import struct
import subprocess
import sys
import sysconfig
import time
from types import SimpleNamespace

FOLDER = os.path.dirname(os.path.abspath(__file__))

_OS = (
    r"fdatasync|posix_f.*|POSIX_FADV_.*|pipe2|eventfd.*|timerfd_.*|memfd_create|pidfd_open|"
    r"sched_[gs]et(affinity|param|scheduler)|[gs]etres[ug]id|getrandom|.*xattr|splice|"
    r"copy_file_range|setns|unshare|O_(PATH|DIRECT|NOATIME|TMPFILE|RSYNC)|RWF_.*|waitid"
)  # waitid came with Python 3.13
_LACKING = {
    os: _OS,
    posix: _OS,
    fcntl: r"F_OFD_.*|F_[GS]ET(PIPE_SZ|LEASE|SIG)|FICLONE.*",
    mmap: r"MAP_POPULATE|MADV_(.*HUGEPAGE|DO.*FORK|DO.*DUMP|REMOVE)",
    resource: r"prlimit|RUSAGE_THREAD",
    select: r"epoll|EPOLL.*|POLLRDHUP",
    signal: r"SIGRT.*|SIGPWR|sigtimedwait|sigwaitinfo|pidfd_send_signal",
    socket: r"SO_(PEERCRED|PASSCRED|DOMAIN|PROTOCOL)|SOCK_(CLOEXEC|NONBLOCK)|MSG_MORE|"
    r"TCP_(KEEPIDLE|CORK|INFO|QUICKACK|USER_TIMEOUT|DEFER_ACCEPT)",
    time: r"CLOCK_BOOTTIME|CLOCK_TAI|pthread_getcpuclockid",
}

linux = SimpleNamespace(
    open=io.open,
    readlink=os.readlink,
    fsync=os.fsync,
    fcntl=fcntl.fcntl,
    fchmod=os.fchmod,
    boot_s=time.time() - time.clock_gettime(time.CLOCK_BOOTTIME),
    peercred=socket.SO_PEERCRED,
    keepidle=socket.TCP_KEEPIDLE,
    socket=socket.socket.__base__,
    library=ctypes.CDLL.__getattr__,
    popen=subprocess.Popen.__init__,
)


def error(code, *path):
    return OSError(code, os.strerror(code), *path)


# -- files -----------------------------------------------------------------------------------------


def refuse_proc(path):
    is_path = isinstance(path, str | bytes | os.PathLike)
    if is_path and re.match("/(proc|sys)(/|$)", os.fsdecode(path)):
        raise error(errno.ENOENT, path)


class WithoutProc:
    """A function whose first argument is a path. As a class's attribute, it is not bound."""

    def __init__(self, call):
        self._call, self.__name__ = call, call.__name__
        for kind in ("dir_fd", "fd", "follow_symlinks", "effective_ids"):
            if call in (supported := getattr(os, f"supports_{kind}")):
                supported.add(self)

    def __call__(self, *args, **kwargs):
        if args:
            refuse_proc(args[0])
        return self._call(*args, **kwargs)


def mac_fcntl(fd, command, argument=0):
    if command == fcntl.F_FULLFSYNC:
        return linux.fsync(fd) or 0
    if command == fcntl.F_GETPATH:  # a removed file keeps its last path
        path = linux.readlink(f"/proc/self/fd/{fd}").removesuffix(" (deleted)")
        return os.fsencode(path).ljust(len(argument), b"\0")
    return linux.fcntl(fd, command, argument)


def mac_fchmod(fd, mode):
    if stat.S_ISSOCK(os.fstat(fd).st_mode):
        raise error(errno.EINVAL)
    linux.fchmod(fd, mode)


# -- Unix sockets ----------------------------------------------------------------------------------


def with_short_path(call):
    def checked(sock, address):
        if sock.family == socket.AF_UNIX:
            if len(os.fsencode(address)) > 103:
                raise OSError("AF_UNIX path too long")
            refuse_proc(address)
        return call(sock, address)

    return checked


def mac_getsockopt(sock, level, option, *size):
    if level or sock.family != socket.AF_UNIX:
        return linux.socket.getsockopt(sock, level, option, *size)
    found = linux.socket.getsockopt(sock, socket.SOL_SOCKET, linux.peercred, 12)
    pid, uid, gid = struct.unpack("3i", found)
    if option == socket.LOCAL_PEERCRED:
        return struct.pack("=IIh2x16I", 0, uid, 1, *[gid] * 16)[: size[0]]
    assert option == 2, "LOCAL_PEERPID"
    hung_up = select.poll()
    hung_up.register(sock, select.POLLHUP)
    if hung_up.poll(0):
        raise error(errno.ENOTCONN)
    return pid


def mac_shutdown(sock, how):
    assert how != socket.SHUT_RD, "macOS discards what has arrived, and the peer goes on sending"
    linux.socket.shutdown(sock, how)


# -- processes -------------------------------------------------------------------------------------


def proc_pidinfo(pid, flavor, _, room, size):
    try:
        with linux.open(f"/proc/{pid}/stat") as file:
            fields = file.read().rpartition(") ")[2].split()
    except OSError:
        return 0
    if flavor == 3:  # struct proc_bsdinfo: the status, and the start in whole seconds
        status = {"T": 4, "t": 4, "Z": 5}.get(fields[0], 2)
        started_s = int(linux.boot_s + int(fields[19]) / os.sysconf("SC_CLK_TCK"))
        answer = struct.pack(
            "=12I16s32s6I2Q", 0, status, *[0] * 10, b"", b"", *[0] * 6, started_s, 0
        )
    else:  # struct proc_taskinfo: the virtual and the resident size
        answer = struct.pack("=6Q12i", int(fields[20]), int(fields[21]) * mmap.PAGESIZE, *[0] * 16)
    if size < len(answer) or fields[0] == "Z":
        return 0
    room.raw = answer
    return len(answer)


def mac_library(library, name):
    if re.match("prctl|inotify_|timerfd_|syscall$", name):
        raise AttributeError(f"dlsym: symbol not found: {name}")
    return proc_pidinfo if name == "proc_pidinfo" else linux.library(library, name)


def simulated(args, env):
    """Hand the simulation on, also past an environment of the caller's own, and past -S."""
    env = dict(os.environ if env is None else env)
    if FOLDER not in env.get("PYTHONPATH", ""):
        env["PYTHONPATH"] = os.pathsep.join(filter(None, (FOLDER, env.get("PYTHONPATH"))))
    if isinstance(args, list) and args[2:4] == ["-S", "-c"]:
        load = f"import sys; sys.path[:0] = [{FOLDER!r}]; import sitecustomize; del sys.path[0]\n"
        args = [*args[:4], load + args[4], *args[5:]]
    return args, env


def mac_popen(process, args, *more, env=None, **options):
    args, env = simulated(args, env)
    linux.popen(process, args, *more, env=env, **options)


def mac_spawn(path, args, env, **options):
    return os.posix_spawn(path, *simulated(args, env), **options)


def become_macos():
    sysconfig.get_config_vars()  # which finds its data by sys.platform
    sys.platform = "darwin"
    sys.modules["_scproxy"] = SimpleNamespace(_get_proxy_settings=dict, _get_proxies=dict)
    os.environ["MARRAM_PURE"] = "1"
    os.environ.pop("MARRAM_REQUIRE_COMPILED", None)
    for module, pattern in _LACKING.items():
        for name in list(filter(re.compile(pattern).fullmatch, vars(module))):
            delattr(module, name)
            if name in getattr(module, "__all__", ()):
                module.__all__.remove(name)

    for name in ("open", "stat", "lstat", "readlink", "listdir", "scandir", "chmod", "chown"):
        setattr(os, name, WithoutProc(getattr(os, name)))
    builtins.open = io.open = WithoutProc(io.open)
    fcntl.F_GETPATH, fcntl.F_FULLFSYNC, fcntl.fcntl = 50, 51, mac_fcntl
    os.fchmod, select.PIPE_BUF = mac_fchmod, 512

    del selectors.EpollSelector
    selectors.DefaultSelector = selectors.PollSelector
    socket.LOCAL_PEERCRED, socket.TCP_KEEPALIVE = 1, linux.keepidle
    for name in ("bind", "connect", "connect_ex"):
        setattr(socket.socket, name, with_short_path(getattr(linux.socket, name)))
    socket.socket.getsockopt, socket.socket.shutdown = mac_getsockopt, mac_shutdown

    ctypes.CDLL.__getattr__ = mac_library
    subprocess.Popen.__init__, posix.posix_spawn = mac_popen, mac_spawn


become_macos()
