-- cmsgpack: MessagePack for scripts, as in Redis, with the error texts and limits of lua-cmsgpack 0.4.
--
-- Floats are encoded and decoded in Python (redis_libraries.py), through ask().

return function(fail, ask)
  local byte, char, concat, floor, sub = string.byte, string.char, table.concat, math.floor, string.sub
  local next, select, tonumber, type, unpack = next, select, tonumber, type, unpack

  local MAX_DEPTH = 16
  local WORD = 2 ^ 32

  -- Writing ---------------------------------------------------------------------------------------

  -- Encode an integer in [0, 256 ^ size), most significant byte first.
  local function big_endian(value, size)
    if size == 8 then
      local high = floor(value / WORD)
      return big_endian(high, 4) .. big_endian(value - high * WORD, 4)
    elseif size == 4 then
      return char(floor(value / 16777216), floor(value / 65536) % 256, floor(value / 256) % 256, value % 256)
    elseif size == 2 then
      return char(floor(value / 256), value % 256)
    end
    return char(value)
  end

  local function integer(value)
    if value >= 0 then
      if value < 128 then return char(value) end
      if value < 256 then return '\204' .. big_endian(value, 1) end
      if value < 65536 then return '\205' .. big_endian(value, 2) end
      if value < WORD then return '\206' .. big_endian(value, 4) end
      return '\207' .. big_endian(value, 8)
    end
    if value >= -32 then return char(256 + value) end
    if value >= -128 then return '\208' .. char(256 + value) end
    if value >= -32768 then return '\209' .. big_endian(65536 + value, 2) end
    if value >= -2147483648 then return '\210' .. big_endian(WORD + value, 4) end
    local high = floor(value / WORD)
    return '\211' .. big_endian(WORD + high, 4) .. big_endian(value - high * WORD, 4)
  end

  -- Encode a length: `small` + count if count <= `most`, else a type byte and 1, 2 or 4 bytes.
  local function head(count, small, most, one, two, four)
    if count <= most then return char(small + count) end
    if one and count < 256 then return char(one, count) end
    if count < 65536 then return char(two) .. big_endian(count, 2) end
    return char(four) .. big_endian(count, 4)
  end

  local function is_array(t)
    local most, count = 0, 0
    for key in next, t do
      if type(key) ~= 'number' or key <= 0 or floor(key) ~= key then return false end
      if key > most then most = key end
      count = count + 1
    end
    return most == count, count
  end

  local function write(out, value, depth)
    local kind = type(value)
    if kind == 'string' then
      out[#out + 1] = head(#value, 160, 31, 217, 218, 219) .. value
    elseif kind == 'boolean' then
      out[#out + 1] = value and '\195' or '\194'
    elseif kind == 'number' then
      if floor(value) == value and value >= -2 ^ 63 and value < 2 ^ 63 then
        out[#out + 1] = integer(value)
      else
        out[#out + 1] = ask('msgpack.float', value)
      end
    elseif kind ~= 'table' or depth == MAX_DEPTH then
      out[#out + 1] = '\192'
    else
      local array, count = is_array(value)
      if array then
        out[#out + 1] = head(count, 144, 15, nil, 220, 221)
        for i = 1, count do write(out, value[i], depth + 1) end
      else
        count = 0
        for _ in next, value do count = count + 1 end
        out[#out + 1] = head(count, 128, 15, nil, 222, 223)
        for key, item in next, value do
          write(out, key, depth + 1)
          write(out, item, depth + 1)
        end
      end
    end
  end

  -- Reading ---------------------------------------------------------------------------------------

  local function piece(text, at, size)
    if at + size - 1 > #text then fail('Missing bytes in input.') end
    return sub(text, at, at + size - 1), at + size
  end

  local function number(text, at, size)
    local digits, after = piece(text, at, size)
    local value = 0
    if size == 8 then
      local high, low = number(digits, 1, 4), number(digits, 5, 4)
      return high * WORD + low, after, high, low
    end
    for i = 1, size do value = value * 256 + byte(digits, i) end
    return value, after
  end

  local read
  local function items(text, at, count)
    local found = {}
    for i = 1, count do found[i], at = read(text, at) end
    return found, at
  end
  local function entries(text, at, count)
    local found, key = {}, nil
    for _ = 1, count do
      key, at = read(text, at)
      found[key], at = read(text, at)
    end
    return found, at
  end

  local SIZES = {[204] = 1, [205] = 2, [206] = 4, [207] = 8, [208] = 1, [209] = 2, [210] = 4, [211] = 8,
                 [217] = 1, [218] = 2, [219] = 4, [196] = 1, [197] = 2, [198] = 4,
                 [220] = 2, [221] = 4, [222] = 2, [223] = 4}

  function read(text, at)
    local kind = byte(text, at)
    if not kind then fail('Missing bytes in input.') end
    at = at + 1
    if kind < 128 then return kind, at end
    if kind < 144 then return entries(text, at, kind - 128) end
    if kind < 160 then return items(text, at, kind - 144) end
    if kind < 192 then return piece(text, at, kind - 160) end
    if kind >= 224 then return kind - 256, at end
    if kind == 192 then return nil, at end
    if kind == 194 or kind == 195 then return kind == 195, at end
    if kind == 202 or kind == 203 then
      local data, after = piece(text, at, kind == 202 and 4 or 8)
      return ask('msgpack.number', data), after
    end
    local size = SIZES[kind]
    if not size then fail('Bad data format in input.') end
    local value, after, high, low = number(text, at, size)
    if kind <= 198 or (kind >= 217 and kind <= 219) then return piece(text, after, value) end
    if kind >= 222 then return entries(text, after, value) end
    if kind >= 220 then return items(text, after, value) end
    if kind == 211 and high >= WORD / 2 then value = (high - WORD) * WORD + low
    elseif kind >= 208 and kind < 211 and value >= 256 ^ size / 2 then value = value - 256 ^ size end
    return value, after
  end

  -- What scripts see ------------------------------------------------------------------------------

  local cmsgpack = {_NAME = 'cmsgpack', _VERSION = 'lua-cmsgpack 0.4.0'}
  function cmsgpack.pack(...)
    local count = select('#', ...)
    if count == 0 then fail("bad argument #0 to 'pack' (MessagePack pack needs input.)") end
    local out = {}
    for i = 1, count do write(out, (select(i, ...)), 0) end
    return concat(out)
  end

  -- Read up to `limit` values from `offset` on. Return them in a table, their number, and the
  -- offset of the next one.
  local function read_some(text, limit, offset)
    if type(text) ~= 'string' then
      fail("bad argument #1 to 'unpack' (string expected, got " .. type(text) .. ')')
    end
    limit, offset = tonumber(limit), tonumber(offset)
    if not limit or not offset then fail('bad argument to unpack (number expected)') end
    limit, offset = floor(limit), floor(offset)
    if limit < 0 or offset < 0 then
      fail(('Invalid request to unpack with offset of %d and limit of %d.'):format(offset, #text))
    elseif offset > #text then
      fail(('Start offset %d greater than input length %d.'):format(offset, #text))
    end
    local found, count, at = {}, 0, offset + 1
    while at <= #text and (limit == 0 or count < limit) do
      count = count + 1
      found[count], at = read(text, at)
    end
    return found, count, at > #text and -1 or at - 1
  end
  function cmsgpack.unpack(text)
    local found, count = read_some(text, 0, 0)
    return unpack(found, 1, count)
  end
  function cmsgpack.unpack_one(text, offset)
    local found, _, after = read_some(text, 1, offset or 0)
    return after, found[1]
  end
  function cmsgpack.unpack_limit(text, limit, offset)
    local found, count, after = read_some(text, limit, offset or 0)
    return after, unpack(found, 1, count)
  end
  return cmsgpack
end
