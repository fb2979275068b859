"""Access control lists, which do on Windows what the modes 0600 and 0700 do elsewhere.

An ACL is set when its file is created, so the file never exists without it. The ACL is protected:
it inherits nothing from the parent directory. The ACLs here are written in Microsoft's SDDL.

Threading: any thread.
"""

from __future__ import annotations

import ctypes
import msvcrt
from _winapi import CloseHandle, GetCurrentProcess
from ctypes import byref
from ctypes.wintypes import DWORD, HANDLE, LPVOID, LPWSTR
from functools import cache
from typing import Final

from marram.foundation.env.windows import calls

_TOKEN_USER_WORDS: Final = 32  # a pointer, flags, and a SID of at most 68 bytes


@cache
def for_secret() -> calls.SecurityAttributes:
    """Return the attributes for a file that this user owns, and that no other user can access."""
    return _attributes(f"O:{user()}D:P(A;;FA;;;{user()})")


@cache
def for_directory() -> calls.SecurityAttributes:
    """Return inheritable attributes that admit this user, the system, and the administrators."""
    return _attributes("D:P" + "".join(f"(A;OICI;FA;;;{sid})" for sid in (user(), "SY", "BA")))


def is_enforced(fd: int) -> bool:
    """Whether the file's volume supports ACLs. FAT ignores them, without an error."""
    flags, handle = DWORD(), msvcrt.get_osfhandle(fd)
    try:
        calls.GetVolumeInformationByHandleW(handle, None, 0, None, None, byref(flags), None, 0)
    except OSError:
        # The query may fail on a network share.
        return False
    return bool(flags.value & calls.FILE_PERSISTENT_ACLS)


@cache
def user() -> str:
    """The SID of the user that this process runs as. Raises OSError."""
    token, room = HANDLE(), (LPVOID * _TOKEN_USER_WORDS)()
    calls.OpenProcessToken(GetCurrentProcess(), calls.TOKEN_QUERY, byref(token))
    try:
        calls.GetTokenInformation(
            token, calls.TOKEN_USER, room, ctypes.sizeof(room), byref(DWORD())
        )
    finally:
        CloseHandle(token.value or 0)
    return _text_of(LPVOID(room[0]))


def owner_of(fd: int) -> str:
    """The SID of the user that an open file belongs to; "" if none. Raises OSError."""
    sid, descriptor = LPVOID(), LPVOID()
    what = msvcrt.get_osfhandle(fd), calls.SE_FILE_OBJECT, calls.OWNER_SECURITY_INFORMATION
    if code := calls.GetSecurityInfo(*what, byref(sid), None, None, None, byref(descriptor)):
        raise ctypes.WinError(code)
    try:
        return _text_of(sid) if sid else ""
    finally:
        calls.LocalFree(descriptor)


def _text_of(sid: LPVOID) -> str:
    text = LPWSTR()
    calls.ConvertSidToStringSidW(sid, byref(text))
    try:
        return text.value or ""
    finally:
        calls.LocalFree(text)


def _attributes(text: str) -> calls.SecurityAttributes:
    # The descriptor is never freed, because the callers cache it.
    descriptor = LPVOID()
    calls.ConvertStringSecurityDescriptorToSecurityDescriptorW(
        text, calls.SDDL_REVISION_1, byref(descriptor), None
    )
    return calls.SecurityAttributes(ctypes.sizeof(calls.SecurityAttributes), descriptor, False)
