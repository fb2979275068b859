-- cjson: JSON for scripts, as in Redis, with the error texts and limits of lua-cjson 2.1.
--
-- The settings of encode() and decode() last for one script. Changing one calls note_change(), so
-- that the sandbox resets them before the next script.

return function(fail, note_change)
  local byte, char, concat, find, floor, format, gsub, sub =
    string.byte, string.char, table.concat, string.find, math.floor, string.format, string.gsub, string.sub
  local next, tonumber, type, rawget = next, tonumber, type, rawget
  local huge = math.huge

  local null = newproxy(true)
  getmetatable(null).__tostring = function() return 'userdata: (nil)' end
  getmetatable(null).__metatable = false

  local DEFAULTS = {
    sparse_convert = false, sparse_ratio = 2, sparse_safe = 10, encode_depth = 1000,
    decode_depth = 1000, precision = 14, encode_invalid = false, decode_invalid = true,
  }
  local set = DEFAULTS

  -- Writing ---------------------------------------------------------------------------------------

  local ESCAPES = {['"'] = '\\"', ['\\'] = '\\\\', ['/'] = '\\/', ['\b'] = '\\b', ['\f'] = '\\f',
                   ['\n'] = '\\n', ['\r'] = '\\r', ['\t'] = '\\t'}
  for code = 0, 127 do
    local letter = char(code)
    if (code < 32 or code == 127) and not ESCAPES[letter] then
      ESCAPES[letter] = format('\\u%04x', code)
    end
  end
  local function quoted(text) return '"' .. gsub(text, '[%c"\\/%z]', ESCAPES) .. '"' end

  local function number(value)
    if value ~= value or value == huge or value == -huge then
      if not set.encode_invalid then fail('Cannot serialise number: must not be NaN or Inf') end
      if set.encode_invalid == 'null' then return 'null' end
    end
    return format('%.' .. set.precision .. 'g', value)
  end

  -- Return the length of a table as an array, or nil if it is not an array.
  local function length(t)
    local most, count = 0, 0
    for key in next, t do
      if type(key) ~= 'number' or key < 1 or floor(key) ~= key then return nil end
      if key > most then most = key end
      count = count + 1
    end
    if set.sparse_ratio > 0 and most > count * set.sparse_ratio and most > set.sparse_safe then
      if not set.sparse_convert then fail('Cannot serialise table: excessively sparse array') end
      return nil
    end
    return most > 0 and most or nil
  end

  local write
  local function write_table(out, t, depth)
    if depth > set.encode_depth then fail(format('Cannot serialise, excessive nesting (%d)', depth)) end
    local count = length(t)
    if count then
      for i = 1, count do
        out[#out + 1] = i == 1 and '[' or ','
        write(out, rawget(t, i), depth)
      end
      out[#out + 1] = ']'
      return
    end
    local before = '{'
    for key, value in next, t do
      if type(key) == 'number' then key = '"' .. number(key) .. '"'
      elseif type(key) == 'string' then key = quoted(key)
      else fail(format('Cannot serialise %s: table key must be a number or string', type(key))) end
      out[#out + 1] = before .. key .. ':'
      before = ','
      write(out, value, depth)
    end
    out[#out + 1] = before == '{' and '{}' or '}'
  end

  function write(out, value, depth)
    local kind = type(value)
    if kind == 'string' then out[#out + 1] = quoted(value)
    elseif kind == 'number' then out[#out + 1] = number(value)
    elseif kind == 'boolean' then out[#out + 1] = value and 'true' or 'false'
    elseif value == nil or value == null then out[#out + 1] = 'null'
    elseif kind == 'table' then write_table(out, value, depth + 1)
    else fail(format('Cannot serialise %s: type not supported', kind)) end
  end

  -- Reading ---------------------------------------------------------------------------------------

  local TOKENS = {['{'] = 'T_OBJ_BEGIN', ['}'] = 'T_OBJ_END', ['['] = 'T_ARR_BEGIN',
                  [']'] = 'T_ARR_END', [','] = 'T_COMMA', [':'] = 'T_COLON', ['"'] = 'T_STRING',
                  [''] = 'T_END'}
  local WORDS = {['true'] = true, ['false'] = false, null = null}
  local WORD_TOKENS = {['true'] = 'T_BOOLEAN', ['false'] = 'T_BOOLEAN', null = 'T_NULL'}
  local LETTERS = {b = '\b', f = '\f', n = '\n', r = '\r', t = '\t', ['"'] = '"', ['\\'] = '\\',
                   ['/'] = '/'}

  local function unexpected(wanted, found, at)
    fail(format('Expected %s but found %s at character %d', wanted, found, at))
  end

  local function read_number(text, at)
    local found
    if set.decode_invalid then
      found = text:match('^-?0[xX]%x+', at) or text:match('^-?[iI][nN][fF]', at)
        or text:match('^-?[nN][aA][nN]', at)
    end
    found = found or text:match('^-?%d+%.?%d*[eE][+-]?%d+', at) or text:match('^-?%d+%.?%d*', at)
    if found and not set.decode_invalid and found:find('^-?0%d') then return nil end
    return found and tonumber(found), found and at + #found
  end

  local function utf8(code)
    if code < 0x80 then return char(code) end
    if code < 0x800 then return char(0xC0 + floor(code / 64), 0x80 + code % 64) end
    if code < 0x10000 then
      return char(0xE0 + floor(code / 4096), 0x80 + floor(code / 64) % 64, 0x80 + code % 64)
    end
    return char(0xF0 + floor(code / 262144), 0x80 + floor(code / 4096) % 64,
                0x80 + floor(code / 64) % 64, 0x80 + code % 64)
  end

  -- Decode a \u escape, or two for a surrogate pair. Also return the position after it.
  local function read_unicode(text, at)
    local code = tonumber(text:match('^\\u(%x%x%x%x)', at) or '', 16)
    if not code or (code >= 0xDC00 and code < 0xE000) then return nil end
    if code < 0xD800 or code >= 0xE000 then return utf8(code), at + 6 end
    local low = tonumber(text:match('^\\u(%x%x%x%x)', at + 6) or '', 16)
    if not low or low < 0xDC00 or low >= 0xE000 then return nil end
    return utf8(0x10000 + (code - 0xD800) * 1024 + low - 0xDC00), at + 12
  end

  -- Return the string whose opening quote is at `at`, and the position after it. On an error, return
  -- nil, what is wrong, and where.
  local function read_string(text, at)
    local from, parts = at + 1, nil
    while true do
      local stop = find(text, '["\\%z]', from)
      local letter = stop and sub(text, stop, stop)
      if letter == '"' then
        local last = sub(text, from, stop - 1)
        if not parts then return last, stop + 1 end
        parts[#parts + 1] = last
        return concat(parts), stop + 1
      end
      if letter ~= '\\' then
        if not letter then return nil, 'unexpected end of string', #text + 1 end
        return nil, 'invalid token', at
      else
        parts = parts or {}
        parts[#parts + 1] = sub(text, from, stop - 1)
        local escape = sub(text, stop + 1, stop + 1)
        if escape == 'u' then
          local value, after = read_unicode(text, stop)
          if not value then return nil, 'invalid unicode escape code', stop end
          parts[#parts + 1], from = value, after
        elseif LETTERS[escape] then
          parts[#parts + 1], from = LETTERS[escape], stop + 2
        else
          return nil, 'invalid escape code', stop
        end
      end
    end
  end

  -- Describe the token at `at`, for an error message.
  local function token_at(text, at)
    local letter = sub(text, at, at)
    if letter == '"' then
      local value, problem, where = read_string(text, at)
      if not value then return problem, where end
    end
    if TOKENS[letter] then return TOKENS[letter], at end
    if read_number(text, at) then return 'T_NUMBER', at end
    if letter == '-' then return 'invalid number', at end
    for word, name in next, WORD_TOKENS do
      if sub(text, at, at + #word - 1) == word then return name, at end
    end
    return 'invalid token', at
  end

  local function after_blanks(text, at) return find(text, '[^ \t\r\n]', at) or #text + 1 end

  local read
  local function read_array(text, at, depth)
    local items, count = {}, 0
    at = after_blanks(text, at + 1)
    if sub(text, at, at) == ']' then return items, at + 1 end
    while true do
      count = count + 1
      items[count], at = read(text, at, depth)
      at = after_blanks(text, at)
      local letter = sub(text, at, at)
      if letter == ']' then return items, at + 1 end
      if letter ~= ',' then unexpected('comma or array end', token_at(text, at)) end
      at = after_blanks(text, at + 1)
    end
  end

  local function read_object(text, at, depth)
    local items = {}
    at = after_blanks(text, at + 1)
    if sub(text, at, at) == '}' then return items, at + 1 end
    while true do
      if sub(text, at, at) ~= '"' then unexpected('object key string', token_at(text, at)) end
      local key, after, where = read_string(text, at)
      if not key then unexpected('object key string', after, where) end
      at = after_blanks(text, after)
      if sub(text, at, at) ~= ':' then unexpected('colon', token_at(text, at)) end
      items[key], at = read(text, after_blanks(text, at + 1), depth)
      at = after_blanks(text, at)
      local letter = sub(text, at, at)
      if letter == '}' then return items, at + 1 end
      if letter ~= ',' then unexpected('comma or object end', token_at(text, at)) end
      at = after_blanks(text, at + 1)
    end
  end

  -- Return the value at `at`, and the position after it.
  function read(text, at, depth)
    local letter = sub(text, at, at)
    if letter == '"' then
      local value, after, where = read_string(text, at)
      if not value then unexpected('value', after, where) end
      return value, after
    elseif letter == '{' or letter == '[' then
      depth = depth + 1
      if depth > set.decode_depth then
        fail(format('Found too many nested data structures (%d) at character %d', depth, at))
      end
      return (letter == '{' and read_object or read_array)(text, at, depth)
    end
    local value, after = read_number(text, at)
    if value then return value, after end
    local word = text:match('^%l+', at)
    for name, meant in next, WORDS do
      if word and sub(word, 1, #name) == name then return meant, at + #name end
    end
    unexpected('value', token_at(text, at))
  end

  -- What scripts see ------------------------------------------------------------------------------

  local function change(name, value)
    if set == DEFAULTS then
      set = {}
      for key, default in next, DEFAULTS do set[key] = default end
    end
    set[name] = value
    note_change()
  end

  local function setting(name, least, most)
    return function(value)
      if value ~= nil then
        value = tonumber(value)
        if not value or value < least or value > most or floor(value) ~= value then
          fail(format("bad argument #1 to '?' (expected integer between %d and %d)", least, most))
        end
        change(name, value)
      end
      return set[name]
    end
  end

  local cjson = {
    _NAME = 'cjson', _VERSION = '2.1.0', null = null,
    encode_max_depth = setting('encode_depth', 1, 2 ^ 31 - 1),
    decode_max_depth = setting('decode_depth', 1, 2 ^ 31 - 1),
    encode_number_precision = setting('precision', 1, 14),
  }
  function cjson.encode_keep_buffer() return true end
  function cjson.encode_sparse_array(convert, ratio, safe)
    if convert ~= nil then change('sparse_convert', convert) end
    if ratio ~= nil then change('sparse_ratio', ratio) end
    if safe ~= nil then change('sparse_safe', safe) end
    return set.sparse_convert, set.sparse_ratio, set.sparse_safe
  end
  function cjson.encode_invalid_numbers(wanted)
    if wanted ~= nil then change('encode_invalid', wanted) end
    return set.encode_invalid
  end
  function cjson.decode_invalid_numbers(wanted)
    if wanted ~= nil then change('decode_invalid', wanted) end
    return set.decode_invalid
  end
  function cjson.encode(...)
    if select('#', ...) ~= 1 then fail("bad argument #1 to 'encode' (expected 1 argument)") end
    local out = {}
    write(out, (...), 0)
    return concat(out)
  end
  function cjson.decode(...)
    local text = ...
    if select('#', ...) ~= 1 then fail("bad argument #1 to 'decode' (expected 1 argument)") end
    if type(text) == 'number' then text = tostring(text) end
    if type(text) ~= 'string' then
      fail("bad argument #1 to 'decode' (string expected, got " .. type(text) .. ')')
    end
    if #text >= 2 and (byte(text) == 0 or byte(text, 2) == 0) then
      fail('JSON parser does not support UTF-16 or UTF-32')
    end
    local value, at = read(text, after_blanks(text, 1), 0)
    at = after_blanks(text, at)
    if at <= #text then unexpected('the end', token_at(text, at)) end
    return value
  end
  function cjson.new() return cjson end

  return cjson, function() set = DEFAULTS end
end
