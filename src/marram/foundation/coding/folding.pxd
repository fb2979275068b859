# The C implementation of folding.py, which documents it.
#
# Source: Gopal et al., Fast CRC Computation for Generic Polynomials Using PCLMULQDQ Instruction
# (Intel, 2009); the constants are those of the reflected CRC-32.

cdef extern from *:
    """
    #if defined(__x86_64__) && defined(__GNUC__)
    #include <smmintrin.h>
    #include <wmmintrin.h>
    #define marram_folds() (__builtin_cpu_supports("pclmul") && __builtin_cpu_supports("sse4.1"))
    #define marram_fold(part, by, next) _mm_xor_si128(_mm_xor_si128( \\
        _mm_clmulepi64_si128(part, by, 0x00), _mm_clmulepi64_si128(part, by, 0x11)), next)
    #define marram_part(place) _mm_loadu_si128((const __m128i*)(data + at + (place)))
    __attribute__((target("pclmul,sse4.1"), unused))
    static unsigned int marram_folded(
        const unsigned char* data, Py_ssize_t at, Py_ssize_t size, unsigned int value
    ) {
        const __m128i by_64 = _mm_set_epi64x(0x01c6e41596, 0x0154442bd4);
        const __m128i by_16 = _mm_set_epi64x(0x00ccaa009e, 0x01751997d0);
        const __m128i by_4 = _mm_set_epi64x(0, 0x0163cd6124);
        const __m128i polynomial = _mm_set_epi64x(0x01f7011641, 0x01db710641);
        const __m128i low = _mm_set_epi32(0, -1, 0, -1);
        __m128i a = _mm_xor_si128(marram_part(0), _mm_cvtsi32_si128((int)value));
        __m128i b = marram_part(16), c = marram_part(32), d = marram_part(48);
        for (at += 64, size -= 64; size >= 64; at += 64, size -= 64) {
            a = marram_fold(a, by_64, marram_part(0));
            b = marram_fold(b, by_64, marram_part(16));
            c = marram_fold(c, by_64, marram_part(32));
            d = marram_fold(d, by_64, marram_part(48));
        }
        a = marram_fold(a, by_16, b);
        a = marram_fold(a, by_16, c);
        a = marram_fold(a, by_16, d);
        for (; size >= 16; at += 16, size -= 16)
            a = marram_fold(a, by_16, marram_part(0));
        /* 128 bits to 64, and these to 32. */
        a = _mm_xor_si128(_mm_srli_si128(a, 8), _mm_clmulepi64_si128(a, by_16, 0x10));
        b = _mm_clmulepi64_si128(_mm_and_si128(a, low), by_4, 0x00);
        a = _mm_xor_si128(_mm_srli_si128(a, 4), b);
        b = _mm_clmulepi64_si128(_mm_and_si128(a, low), polynomial, 0x10);
        b = _mm_clmulepi64_si128(_mm_and_si128(b, low), polynomial, 0x00);
        return (unsigned int)_mm_extract_epi32(_mm_xor_si128(a, b), 1);
    }
    #else
    #define marram_folds() 0
    #define marram_folded(data, at, size, value) (value)
    #endif
    """
    bint can_fold "marram_folds"() noexcept nogil
    unsigned int folded "marram_folded"(
        const unsigned char* data, Py_ssize_t at, Py_ssize_t size, unsigned int value
    ) noexcept nogil
