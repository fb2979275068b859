# Blocks of memory that the copies of a list or a stream share, until one of them writes there.
#
# A block with `room` bytes, at least _SHARED_MIN, is followed by a u32: the number of its owners.
# A smaller block has no such number, and is copied instead. So a small collection pays nothing.
#
# Threading: with the GIL.

from libc.stdlib cimport free
from libc.string cimport memcpy

from marram.foundation.native.pieces cimport byte, sized, u32_at, write_u32

cdef enum:
    _SHARED_MIN = 256
    FEW_BLOCKS = 256  # so many are freed in well under a millisecond


cdef inline byte* resized_block(byte* block, size_t room) except NULL:
    """realloc() of a block that is not shared; of NULL for a new one."""
    if room < _SHARED_MIN:
        return <byte*>sized(block, room)
    block = <byte*>sized(block, room + 4)
    write_u32(block + room, 1)
    return block


cdef inline bint is_shared(const byte* block, size_t room) noexcept:
    return room >= _SHARED_MIN and u32_at(block + room) > 1


cdef inline byte* share_block(byte* block, size_t room) except NULL:
    """A block with the same bytes, for one more owner."""
    if room < _SHARED_MIN:
        return _copy_of(block, room)
    write_u32(block + room, u32_at(block + room) + 1)
    return block


cdef inline byte* own_block(byte* block, size_t room) except NULL:
    """The block for an owner that is about to write to it: a copy, if it is shared."""
    cdef byte* made
    if not is_shared(block, room):
        return block
    made = _copy_of(block, room)
    release_block(block, room)
    return made


cdef inline byte* given_up(byte* block, size_t room) noexcept:
    """Give a block up. Return it if that was its last owner, which has to free it; or else NULL."""
    if not is_shared(block, room):
        return block
    write_u32(block + room, u32_at(block + room) - 1)
    return NULL


cdef inline void release_block(byte* block, size_t room) noexcept:
    """Give a block up. Its last owner frees it."""
    free(given_up(block, room))


cdef inline byte* _copy_of(const byte* block, size_t room) except NULL:
    return <byte*>memcpy(resized_block(NULL, room), block, room)
