"""The functions and numbers of the Windows API that marram needs, under Microsoft's names.

A function that fails raises OSError, with Windows' code in `winerror`.

Threading: any thread. A call releases the GIL.
"""

from __future__ import annotations

import ctypes
from collections.abc import Callable
from ctypes.wintypes import BOOL, DWORD, HANDLE, INT, LPCWSTR, LPVOID
from typing import Final

GENERIC_READ: Final = 0x80000000
GENERIC_WRITE: Final = 0x40000000
SYNCHRONIZE: Final = 0x00100000
FILE_LIST_DIRECTORY: Final = 0x1
FILE_APPEND_DATA: Final = 0x4  # of a directory: the right to add a subdirectory
FILE_READ_ATTRIBUTES: Final = 0x80

FILE_SHARE_READ: Final = 0x1
FILE_SHARE_WRITE: Final = 0x2
FILE_SHARE_DELETE: Final = 0x4

CREATE_NEW: Final = 1
OPEN_EXISTING: Final = 3
OPEN_ALWAYS: Final = 4
FILE_FLAG_BACKUP_SEMANTICS: Final = 0x02000000  # needed to open a directory

LOCKFILE_FAIL_IMMEDIATELY: Final = 0x1
LOCKFILE_EXCLUSIVE_LOCK: Final = 0x2
MOVEFILE_REPLACE_EXISTING: Final = 0x1
MOVEFILE_WRITE_THROUGH: Final = 0x8
FILE_END_OF_FILE_INFO: Final = 6
FILE_PERSISTENT_ACLS: Final = 0x8

TOKEN_QUERY: Final = 0x8
TOKEN_USER: Final = 1
OWNER_SECURITY_INFORMATION: Final = 0x1
SE_FILE_OBJECT: Final = 1
SDDL_REVISION_1: Final = 1

ERROR_INVALID_FUNCTION: Final = 1
ERROR_ACCESS_DENIED: Final = 5
ERROR_SHARING_VIOLATION: Final = 32
ERROR_LOCK_VIOLATION: Final = 33
ERROR_HANDLE_EOF: Final = 38
ERROR_HANDLE_DISK_FULL: Final = 39
ERROR_DISK_FULL: Final = 112
ERROR_ALREADY_EXISTS: Final = 183
ERROR_USER_MAPPED_FILE: Final = 1224
ERROR_DISK_QUOTA_EXCEEDED: Final = 1295


class Overlapped(ctypes.Structure):
    """OVERLAPPED, which gives a read, a write or a lock its offset."""

    _fields_ = (
        ("internal", LPVOID),
        ("internal_high", LPVOID),
        ("offset", ctypes.c_uint64),
        ("event", HANDLE),
    )


class SecurityAttributes(ctypes.Structure):
    """SECURITY_ATTRIBUTES."""

    _fields_ = (("length", DWORD), ("descriptor", LPVOID), ("is_inherited", BOOL))


# Use private WinDLL instances, because `argtypes` applies to all users of an instance.
_kernel: Final = ctypes.WinDLL("kernel32", use_last_error=True)
_security: Final = ctypes.WinDLL("advapi32", use_last_error=True)


def _declare(
    library: ctypes.WinDLL,
    name: str,
    *arguments: type,
    result: type = BOOL,
    failure: int | None = 0,
) -> Callable[..., int]:
    """Wrap a function of `library` so that it raises OSError when it fails.

    failure: the return value that means failure; None if the caller checks the result itself.
    """
    function = getattr(library, name)
    function.argtypes, function.restype = arguments, result

    def call(*values: object) -> int:
        returned: int = function(*values)
        if returned != failure:
            return returned
        code = ctypes.get_last_error()
        is_full = code in (ERROR_HANDLE_DISK_FULL, ERROR_DISK_QUOTA_EXCEEDED)
        # Python maps only ERROR_DISK_FULL to ENOSPC.
        raise ctypes.WinError(ERROR_DISK_FULL if is_full else code)

    return call


_NEW_HANDLE: Final = ctypes.c_ssize_t

CreateFileW: Final = _declare(
    _kernel,
    "CreateFileW",
    LPCWSTR,
    DWORD,
    DWORD,
    LPVOID,
    DWORD,
    DWORD,
    HANDLE,
    result=_NEW_HANDLE,
    failure=-1,
)
CreateDirectoryW: Final = _declare(_kernel, "CreateDirectoryW", LPCWSTR, LPVOID)
ReadFile: Final = _declare(_kernel, "ReadFile", HANDLE, LPVOID, DWORD, LPVOID, LPVOID)
WriteFile: Final = _declare(_kernel, "WriteFile", HANDLE, LPVOID, DWORD, LPVOID, LPVOID)
FlushFileBuffers: Final = _declare(_kernel, "FlushFileBuffers", HANDLE)
SetFileInformationByHandle: Final = _declare(
    _kernel, "SetFileInformationByHandle", HANDLE, INT, LPVOID, DWORD
)
LockFileEx: Final = _declare(_kernel, "LockFileEx", HANDLE, DWORD, DWORD, DWORD, DWORD, LPVOID)
UnlockFileEx: Final = _declare(_kernel, "UnlockFileEx", HANDLE, DWORD, DWORD, DWORD, LPVOID)
MoveFileExW: Final = _declare(_kernel, "MoveFileExW", LPCWSTR, LPCWSTR, DWORD)
GetVolumeInformationByHandleW: Final = _declare(
    _kernel,
    "GetVolumeInformationByHandleW",
    HANDLE,
    LPVOID,
    DWORD,
    LPVOID,
    LPVOID,
    LPVOID,
    LPVOID,
    DWORD,
)
CreateMutexW: Final = _declare(_kernel, "CreateMutexW", LPVOID, BOOL, LPCWSTR, result=_NEW_HANDLE)
OpenMutexW: Final = _declare(_kernel, "OpenMutexW", DWORD, BOOL, LPCWSTR, result=_NEW_HANDLE)
LocalFree: Final = _declare(_kernel, "LocalFree", LPVOID, result=_NEW_HANDLE, failure=None)

OpenProcessToken: Final = _declare(_security, "OpenProcessToken", HANDLE, DWORD, LPVOID)
GetTokenInformation: Final = _declare(
    _security, "GetTokenInformation", HANDLE, INT, LPVOID, DWORD, LPVOID
)
GetSecurityInfo: Final = _declare(
    _security, "GetSecurityInfo", HANDLE, INT, DWORD, *[LPVOID] * 5, result=DWORD, failure=None
)
ConvertSidToStringSidW: Final = _declare(_security, "ConvertSidToStringSidW", LPVOID, LPVOID)
ConvertStringSecurityDescriptorToSecurityDescriptorW: Final = _declare(
    _security,
    "ConvertStringSecurityDescriptorToSecurityDescriptorW",
    LPCWSTR,
    DWORD,
    LPVOID,
    LPVOID,
)
