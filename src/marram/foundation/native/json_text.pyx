# cython: boundscheck=False, wraparound=False, cdivision=True
# The compiled form of json_text.py, which documents it.
#
# The parsers keep no end of their input: a bytes object is followed by a zero byte, which is valid
# nowhere in JSON, and stops every loop. They raise ValueError for whatever they leave to json.

import json
from binascii import a2b_base64, b2a_base64

from cpython.bytearray cimport PyByteArray_AS_STRING, PyByteArray_Resize
from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_FromStringAndSize, PyBytes_GET_SIZE
from cpython.unicode cimport PyUnicode_AsUTF8AndSize, PyUnicode_DecodeUTF8
from libc.math cimport isfinite
from libc.stdint cimport int64_t, uint64_t
from libc.string cimport memchr, memcpy, strncmp

cdef extern from *:
    """
    #include <math.h>
    /* The double nearest to above / below, neither 0; below is a power of 10. The wide quotient
       has 63 bits or more, and its last one is set if there is a remainder, so converting it
       rounds as the exact one would. */
    static double marram_quotient(uint64_t above, uint64_t below) {
        if (above >> 53 == 0)  /* a double holds both exactly */
            return (double)(int64_t)above / (double)(int64_t)below;
        int up = __builtin_clzll(above), down = __builtin_clzll(below);
        unsigned __int128 wide = (unsigned __int128)(above << up) << 63;
        uint64_t whole = wide / (below << down);
        whole |= (unsigned __int128)whole * (below << down) != wide;
        return ldexp((double)whole, down - up - 63);
    }
    """
    double _quotient "marram_quotient"(uint64_t above, uint64_t below) noexcept

ctypedef const unsigned char* chars

cdef enum:
    _DEEPEST = 32  # arrays and objects within one another
    _NAMES = 64  # the size of the cache of names
    _NAME_BYTES = 64  # longer names are not cached
    _DIGITS = 18  # always fit into 63 bits
    _SHORT = 1024  # strings of up to this many bytes are converted without being measured first

# For each byte, what follows the backslash in its escape; 0 if it has none. 0xC2 begins the controls
# from 0x80 on, and some other characters.
cdef unsigned char _LETTER_OF[256]
# For each letter of an escape but "u", the byte that it stands for; otherwise 0.
cdef unsigned char _BYTE_OF[256]
for _byte in (*range(0x20), 0x7F, 0xC2):
    _LETTER_OF[_byte] = c"u"
for _byte, _letter in zip(b'"\\\b\f\n\r\t', b'"\\bfnrt'):
    _LETTER_OF[_byte], _BYTE_OF[_letter] = _letter, _byte
_BYTE_OF[c"/"] = c"/"

# For each character of base64, its six bits; -1 for any other byte.
cdef int _BITS_OF[256]
_ALPHABET = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/"
for _byte in range(256):
    _BITS_OF[_byte] = _ALPHABET.find(_byte)

cdef const char* _HEX = b"0123456789abcdef"

# The names of objects repeat, and a cached str has its hash already. Here are (bytes, str) pairs.
cdef list _names = [(b"", "")] * _NAMES


cpdef loads(text):
    cdef chars at, end
    if type(text) is bytes:
        at = <chars>PyBytes_AS_STRING(text)
        end = at + PyBytes_GET_SIZE(text)
        try:
            value = _value(&at, _DEEPEST)
            if at == end:
                return value
        except ValueError:
            pass
    return json.loads(text)


def dumps(value):
    cdef bytearray out = bytearray()
    cdef Py_ssize_t used = 0
    try:
        _write_value(out, &used, value, _DEEPEST)
    except ValueError:
        return None
    return PyByteArray_AS_STRING(out)[:used]


def loads_many(list texts not None):
    return [loads(text) for text in texts]


def member_columns(list texts not None, list names not None):
    cdef list columns = [[] for _ in names], heads = [b',"%b":' % name for name in names]
    cdef bytes text
    cdef chars at, end
    cdef Py_ssize_t place
    heads[0] = b"{" + heads[0][1:]
    try:
        for text in texts:
            at = <chars>PyBytes_AS_STRING(text)
            end = at + len(text)
            for place in range(len(heads)):
                if not _skips(&at, PyBytes_AS_STRING(heads[place])):
                    return None
                (<list>columns[place]).append(_value(&at, _DEEPEST))
            if at[0] != c"}" or at + 1 != end:
                return None
    except ValueError:
        return None
    return columns


def from_base64(str text not None):
    cdef Py_ssize_t size, padding, place
    cdef chars at = <chars>PyUnicode_AsUTF8AndSize(text, &size)
    cdef unsigned char* to
    cdef unsigned int bits, all_bits = 0
    if size and size % 4 == 0:
        padding = 0 if at[size - 1] != c"=" else 1 if at[size - 2] != c"=" else 2
        made = PyBytes_FromStringAndSize(NULL, size // 4 * 3 - padding)
        to = <unsigned char*>PyBytes_AS_STRING(made)
        for place in range(size // 4 - (padding > 0)):
            bits = _bits(at[0]) << 18 | _bits(at[1]) << 12 | _bits(at[2]) << 6 | _bits(at[3])
            to[0], to[1], to[2] = bits >> 16, bits >> 8, bits
            all_bits, at, to = all_bits | bits, at + 4, to + 3
        if padding:
            bits = _bits(at[0]) << 18 | _bits(at[1]) << 12
            bits |= _bits(at[2]) << 6 if padding == 1 else 0
            for place in range(3 - padding):
                to[place] = bits >> (16 - 8 * place)
            all_bits |= bits
        # The -1 of an invalid character has set the highest bits.
        if not all_bits >> 24:
            return made
    return a2b_base64(text, strict_mode=True)


def dumped_lines(rows, more):
    cdef bytearray out = bytearray()
    cdef Py_ssize_t used = 0
    for keyspace, key, value, deadline_ms, type_ in rows:
        _write(out, &used, b'{"key')
        _write_field(out, &used, key)
        _write(out, &used, b', "value')
        _write_field(out, &used, value)
        if keyspace or deadline_ms or type_:
            _write(out, &used, more(keyspace, deadline_ms, type_))
        _write(out, &used, b'}\n')
    return PyByteArray_AS_STRING(out)[:used]


def dumped_strings(bytes lines not None, int keyspaces):
    cdef chars at = <chars>PyBytes_AS_STRING(lines)
    cdef chars end = at + PyBytes_GET_SIZE(lines)
    cdef list rows = []
    cdef int64_t deadline_ms, keyspace
    try:
        while _skips(&at, b'{"key'):
            key = _field(&at)
            if not key or not _skips(&at, b', "value'):
                break
            value = _field(&at)
            deadline_ms = _positive(&at) if _skips(&at, b', "deadline_ms": ') else 0
            keyspace = _positive(&at) if _skips(&at, b', "keyspace": ') else 0
            if keyspace >= keyspaces:
                break
            rows.append((keyspace, key, value, deadline_ms, 0))
            if at[0] == c"}" and at + 1 == end:
                return rows
            if not _skips(&at, b"}\n"):
                break
    except ValueError:
        pass
    return None


# -- values ----------------------------------------------------------------------------------------


cdef _value(chars* at, int depth):
    """Read a value and the spaces around it."""
    cdef unsigned char first = _after_spaces(at)
    if first == c'"':
        value = _text(at)
    elif first == c"-" or c"0" <= first <= c"9":
        value = _number(at)
    elif first == c"{" and depth:
        value = _object(at, depth - 1)
    elif first == c"[" and depth:
        value = _array(at, depth - 1)
    elif _skips(at, b"null"):
        value = None
    elif _skips(at, b"true"):
        value = True
    elif _skips(at, b"false"):
        value = False
    else:
        raise ValueError
    _after_spaces(at)
    return value


cdef int _write_value(bytearray out, Py_ssize_t* used, value, int depth) except -1:
    """Raises ValueError for a value that JSON would convert, or that is too deep."""
    cdef bytes comma = b""
    if type(value) is str:
        return _write_text(out, used, (<str>value).encode(), False)
    if type(value) is int or (type(value) is float and isfinite(value)):
        return _write(out, used, repr(value).encode())
    if value is None or type(value) is bool:
        return _write(out, used, b"null" if value is None else b"true" if value else b"false")
    if type(value) is list and depth:
        _write(out, used, b"[")
        for item in <list>value:
            _write(out, used, comma)
            _write_value(out, used, item, depth - 1)
            comma = b","
        return _write(out, used, b"]")
    if type(value) is not dict or not depth:
        raise ValueError
    _write(out, used, b"{")
    for name, item in (<dict>value).items():
        if type(name) is not str:
            raise ValueError
        _write(out, used, comma)
        _write_text(out, used, (<str>name).encode(), False)
        _write(out, used, b":")
        _write_value(out, used, item, depth - 1)
        comma = b","
    return _write(out, used, b"}")


cdef list _array(chars* at, int depth):
    cdef list made = []
    if not _is_empty(at, c"]"):
        made.append(_value(at, depth))
        while _goes_on(at, c"]"):
            made.append(_value(at, depth))
    return made


cdef dict _object(chars* at, int depth):
    cdef dict made = {}
    cdef bint goes_on = not _is_empty(at, c"}")
    while goes_on:
        name = _name(at)
        if _after_spaces(at) != c":":
            raise ValueError
        at[0] += 1
        made[name] = _value(at, depth)
        goes_on = _goes_on(at, c"}")
    return made


cdef inline bint _is_empty(chars* at, unsigned char closing) noexcept:
    """Pass an opening bracket, and the closing one if that follows."""
    at[0] += 1
    if _after_spaces(at) != closing:
        return False
    at[0] += 1
    return True


cdef inline bint _goes_on(chars* at, unsigned char closing) except -1:
    """Pass a comma or the closing bracket."""
    cdef unsigned char found = at[0][0]
    if found != c"," and found != closing:
        raise ValueError
    at[0] += 1
    return found != closing


cdef inline unsigned char _after_spaces(chars* at) noexcept:
    while at[0][0] == c" ":
        at[0] += 1
    return at[0][0]


cdef inline bint _skips(chars* at, const char* word) noexcept:
    """Pass `word` if it follows."""
    cdef chars now = at[0], wanted = <chars>word
    while wanted[0]:
        if now[0] != wanted[0]:
            return False
        now, wanted = now + 1, wanted + 1
    at[0] = now
    return True


# -- numbers ---------------------------------------------------------------------------------------


cdef _number(chars* at):
    cdef chars first = at[0]
    cdef bint is_negative = _skips(at, b"-")
    cdef uint64_t digits = 0, scale = 1
    cdef bint has_zero = at[0][0] == c"0"
    cdef Py_ssize_t whole = _digits(at, &digits), fraction = 0
    if has_zero and whole > 1:
        raise ValueError
    if _skips(at, b"."):
        fraction = _digits(at, &digits)
    if at[0][0] == c"e" or at[0][0] == c"E":
        at[0] += 2 if at[0][1] == c"+" or at[0][1] == c"-" else 1
        _digits(at, &digits)
        return float(first[:at[0] - first])
    if whole + fraction > _DIGITS or (fraction and not digits):
        return float(first[:at[0] - first]) if fraction else int(first[:at[0] - first])
    if not fraction:
        return -<int64_t>digits if is_negative else <int64_t>digits
    for _ in range(fraction):
        scale *= 10
    return -_quotient(digits, scale) if is_negative else _quotient(digits, scale)


cdef int64_t _positive(chars* at) except -1:
    cdef uint64_t digits = 0
    if at[0][0] == c"0" or _digits(at, &digits) > _DIGITS:
        raise ValueError
    return digits


cdef inline Py_ssize_t _digits(chars* at, uint64_t* number) except -1:
    """Append one or more digits to a number, which may overflow; return how many there were."""
    cdef chars first = at[0], now = first
    cdef uint64_t found = number[0]
    while c"0" <= now[0] <= c"9":
        found = 10 * found + (now[0] - c"0")
        now += 1
    if now == first:
        raise ValueError
    at[0], number[0] = now, found
    return now - first


# -- strings ---------------------------------------------------------------------------------------


cdef str _name(chars* at):
    cdef chars first, end
    cdef Py_ssize_t place = 0
    cdef tuple cached
    cdef bytes raw
    if _after_spaces(at) != c'"':
        raise ValueError
    first = end = at[0] + 1
    while _is_itself(end[0]) and end - first < _NAME_BYTES:
        place = (31 * place + end[0]) % _NAMES
        end += 1
    if end[0] != c'"':
        return _text(at)
    at[0] = end + 1
    cached = <tuple>_names[place]
    raw = <bytes>cached[0]
    if len(raw) != end - first or strncmp(raw, <const char*>first, end - first):
        raw = first[:end - first]
        _names[place] = cached = (raw, raw.decode())
    return <str>cached[1]


cdef str _text(chars* at):
    cdef chars first = at[0] + 1, end = first
    while _is_itself(end[0]):
        end += 1
    if end[0] != c'"':
        return _unquoted(at).decode()
    at[0] = end + 1
    return PyUnicode_DecodeUTF8(<const char*>first, end - first, NULL)


cdef inline unsigned int _bits(unsigned char character) noexcept:
    return <unsigned int>_BITS_OF[character]


cdef inline char* _room(bytearray out, Py_ssize_t used, Py_ssize_t size) except NULL:
    """Make room for `size` bytes after the first `used`, and return where they begin."""
    if used + size > len(out):
        PyByteArray_Resize(out, used + size + 16 * _SHORT)
    return PyByteArray_AS_STRING(out) + used


cdef inline int _write(bytearray out, Py_ssize_t* used, bytes data) except -1:
    cdef Py_ssize_t size = len(data)
    memcpy(_room(out, used[0], size), PyBytes_AS_STRING(data), size)
    used[0] += size
    return 0


cdef int _write_field(bytearray out, Py_ssize_t* used, bytes data) except -1:
    """Write the rest of a record's field, after "key" or "value" in its name."""
    cdef chars first = <chars>PyBytes_AS_STRING(data)
    if _is_utf8(first, first + len(data)):
        _write(out, used, b'": ')
        return _write_text(out, used, data, True)
    _write(out, used, b'_base64": "')
    _write(out, used, b2a_base64(data, newline=False))
    return _write(out, used, b'"')


cdef int _write_text(bytearray out, Py_ssize_t* used, bytes text, bint all_controls) except -1:
    """Write UTF-8 as a string. all_controls: also escape those from 0x7F on, unlike json."""
    cdef chars first = <chars>PyBytes_AS_STRING(text), end = first + len(text)
    cdef Py_ssize_t most = 6 * len(text)
    if end - first > _SHORT:
        most = _escape(first, end, NULL, all_controls)
    _write(out, used, b'"')
    used[0] += _escape(first, end, _room(out, used[0], most), all_controls)
    return _write(out, used, b'"')


cdef bytes _field(chars* at):
    """Read the rest of a record's field, after "key" or "value" in its name."""
    if _skips(at, b'": '):
        return _unquoted(at)
    if _skips(at, b'_base64": '):
        return a2b_base64(_unquoted(at), strict_mode=True)
    raise ValueError


cdef bytes _unquoted(chars* at):
    """Read a string as UTF-8."""
    cdef chars first = at[0] + 1
    cdef Py_ssize_t size
    cdef unsigned char begun[_SHORT]
    cdef bytes made
    if not _skips(at, b'"'):
        raise ValueError
    size = _unescape(at, begun, _SHORT)
    if not _is_utf8(first, at[0]):
        raise ValueError
    if size <= _SHORT:
        return begun[:size]
    if size == at[0] - first - 1:
        return first[:size]
    made = PyBytes_FromStringAndSize(NULL, size)
    _unescape(&first, <unsigned char*>PyBytes_AS_STRING(made), size)
    return made


cdef inline bint _is_itself(unsigned char byte) noexcept:
    """Whether a byte may be in a string without an escape."""
    return byte >= 0x20 and byte != c'"' and byte != c"\\"


cdef Py_ssize_t _unescape(chars* at, unsigned char* to, Py_ssize_t room) except -1:
    """Pass the rest of a string, and return its size. Copy it to `to` if it fits into `room`."""
    cdef chars now = at[0]
    cdef Py_ssize_t size = 0
    cdef unsigned char byte
    cdef bytes meant
    while True:
        byte = now[0]
        if _is_itself(byte):
            if size < room:
                to[size] = byte
            size, now = size + 1, now + 1
        elif byte == c'"':
            break
        elif byte != c"\\":
            raise ValueError
        elif now[1] == c"u":
            meant = chr(_code_point(&now)).encode()  # refuses half a surrogate pair
            if size + len(meant) <= room:
                memcpy(to + size, <const char*>meant, len(meant))
            size += len(meant)
        else:
            if not _BYTE_OF[now[1]]:
                raise ValueError
            if size < room:
                to[size] = _BYTE_OF[now[1]]
            size, now = size + 1, now + 2
    at[0] = now + 1
    return size


cdef int _code_point(chars* at) except -1:
    """Read a \\u escape, or two that are a surrogate pair."""
    cdef int high = _code_unit(at), low
    if not 0xD800 <= high < 0xDC00:
        return high
    low = _code_unit(at)
    if not 0xDC00 <= low < 0xE000:
        raise ValueError
    return 0x10000 + ((high - 0xD800) << 10) + (low - 0xDC00)


cdef int _code_unit(chars* at) except -1:
    cdef int unit = 0
    cdef const char* digit
    if not _skips(at, b"\\u"):
        raise ValueError
    for _ in range(4):
        digit = <const char*>memchr(_HEX, at[0][0] | 0x20 if at[0][0] >= c"A" else at[0][0], 16)
        if digit == NULL:
            raise ValueError
        unit = 16 * unit + (digit - _HEX)
        at[0] += 1
    return unit


cdef Py_ssize_t _escape(chars at, chars end, char* to, bint all_controls) noexcept:
    """Copy UTF-8 with escapes to `to`, unless that is NULL; return the size that it takes."""
    cdef Py_ssize_t size = 0
    cdef unsigned char byte, letter
    while at < end:
        byte, at = at[0], at + 1
        letter = _LETTER_OF[byte]
        if not letter or (byte >= 0x7F and not all_controls) or (byte == 0xC2 and at[0] >= 0xA0):
            if to != NULL:
                to[size] = byte
            size += 1
            continue
        if byte == 0xC2:
            byte, at = at[0], at + 1
        if to != NULL:
            to[size], to[size + 1] = c"\\", letter
            if letter == c"u":
                to[size + 2] = to[size + 3] = c"0"
                to[size + 4], to[size + 5] = _HEX[byte >> 4], _HEX[byte & 15]
        size += 6 if letter == c"u" else 2
    return size


cdef bint _is_utf8(chars at, chars end) noexcept:
    """Whether bytes.decode() would accept these bytes. It would take ten times as long to refuse."""
    cdef unsigned int point, more, each
    cdef uint64_t word
    while end - at >= 8:  # ASCII, eight bytes at a time
        memcpy(&word, at, 8)
        if word & <uint64_t>0x8080808080808080:
            break
        at += 8
    while at < end:
        point, at = at[0], at + 1
        if point < 0x80:
            continue
        more = 1 if point < 0xE0 else 2 if point < 0xF0 else 3
        if not 0xC2 <= point <= 0xF4 or end - at < <Py_ssize_t>more:
            return False
        point &= 0x3F >> more
        for each in range(more):
            if at[each] & 0xC0 != 0x80:
                return False
            point = point << 6 | at[each] & 0x3F
        at += more
        if more > 1 and point >> (5 * more + 1) == 0:  # a shorter encoding exists
            return False
        if 0xD800 <= point < 0xE000 or point > 0x10FFFF:
            return False
    return True
