-- The sandbox: a script sees Redis's globals, read-only, and nothing else.
--
-- This file also turns a script's result into a reply, and finds the line of an error. It reaches
-- Python through `call`, which runs a command, and `host`, which does everything else. Neither ever
-- raises a Python exception: pcall() would hand it to the script, which could reach all of Python
-- through it.
--
-- * A script leaves nothing behind for the next one. Shared tables are behind proxies that refuse
--   writes, and its settings (cjson's, and redis.setresp()) are reset. Only a library of functions
--   keeps state, and only in its own local variables.
-- * Once `over` is set, every line of the script raises, so no pcall() can keep the script alive.
-- * A script's result goes to Python as one RESP string, unless it is a string, a number, nil, or a
--   table that is_plain() accepts (foundation/native/lua.py).
--
-- Not here: what commands do.

local call, pcall_command, host, is_plain, cjson_text, cmsgpack_text, limit_kb, version = ...

local byte, concat, find, format, sub = string.byte, table.concat, string.find, string.format, string.sub
local error, pcall, rawget, rawset, select, tonumber, tostring, type, unpack, xpcall =
  error, pcall, rawget, rawset, select, tonumber, tostring, type, unpack, xpcall
local insert, loadstring, setfenv, setmetatable = table.insert, loadstring, setfenv, setmetatable
local dump, collectgarbage, getinfo, sethook = string.dump, collectgarbage, debug.getinfo, debug.sethook
local create, resume, max = coroutine.create, coroutine.resume, math.max

local STEPS = 100000     -- Lua instructions between two calls of look()
local MAX_DEPTH = 30     -- of a reply
local VALUE, ERROR = 1, 2 -- a second result, which says that the first is RESP, or an error text

-- The innermost stack frame of the script. The names of our own chunks begin with "=" (byte 61).
local function place()
  local level = 2
  while true do
    local info = getinfo(level, 'Sl')
    if not info or (info.what ~= 'C' and info.currentline > 0 and byte(info.source) ~= 61) then
      return info
    end
    level = level + 1
  end
end

-- Raise an error as Lua's own functions do: a string with the script's line.
local function fail(text)
  local info = place()
  error(info and format('%s:%d: %s', info.short_src, info.currentline, text) or text, 0)
end

-- Raise an error as Redis's functions do: a table with the field `err`.
local function refuse(text) error({err = 'ERR ' .. text}, 0) end

local function results(ok, ...)
  if ok then return ... end
  fail((...))
end
local function ask(...) return results(host(...)) end

-- Read-only globals -------------------------------------------------------------------------------

local locked, nothing = {}, nil -- locked: the table behind each proxy
local READONLY = 'Attempt to modify a readonly table'
local function keep_out() fail(READONLY) end
local function lock(content)
  local proxy = {}
  locked[proxy] = content
  return setmetatable(proxy, {__index = content, __newindex = keep_out, __metatable = nothing})
end
nothing = lock({}) -- what getmetatable() returns for any proxy
getmetatable(nothing).__metatable = nothing

local function copy(library)
  local content = {}
  for name, value in pairs(library) do content[name] = value end
  return content
end

local own = {}
local globals = lock(own)
for _, name in ipairs{'assert', 'error', 'getmetatable', 'ipairs', 'next', 'rawequal',
                      'select', 'setmetatable', 'tonumber', 'tostring', 'type', 'unpack', 'xpcall',
                      '_VERSION'} do
  own[name] = _G[name]
end
own._G = globals
local missing = {__index = function(_, name)
  fail("Script attempted to access nonexistent global variable '" .. tostring(name) .. "'")
end}
setmetatable(own, missing)

function own.pairs(t)
  if type(t) ~= 'table' then
    fail("bad argument #1 to 'pairs' (table expected, got " .. type(t) .. ')')
  end
  return next, locked[t] and copy(locked[t]) or t, nil
end
function own.rawset(t, ...)
  if locked[t] then error(READONLY, 0) end
  return rawset(t, ...)
end
function own.rawget(t, ...) return rawget(locked[t] or t, ...) end

-- Redis's functions raise a table, but a script's pcall() returns only its text.
local function caught(ok, ...)
  local what = ...
  if not ok and type(what) == 'table' and type(rawget(what, 'err')) == 'string' then
    return false, what.err
  end
  return ok, ...
end
function own.pcall(...) return caught(pcall(...)) end

local function compile(text, name, scope)
  if type(text) == 'string' and byte(text) == 27 then return nil, 'bytecode is not accepted' end
  local f, message = loadstring(text, name)
  if not f then return nil, message end
  local code, sets_globals = ask('keep_lines', dump(f))
  -- HOT: code that sets no global needs no write protection, so it reads them without the proxy.
  return setfenv(loadstring(code, name), scope or (sets_globals and globals or own))
end
function own.loadstring(text, name) return compile(text, name) end
function own.load(read, name)
  if type(read) ~= 'function' then
    fail("bad argument #1 to 'load' (function expected, got " .. type(read) .. ')')
  end
  local parts = {}
  for part in read do
    if part == '' then break end
    parts[#parts + 1] = part
  end
  return compile(concat(parts), name or '=(load)')
end

function own.gcinfo() return (collectgarbage('count')) end
function own.collectgarbage(what)
  if what == 'count' then return collectgarbage('count') end
  if what == nil or what == 'collect' then collectgarbage() end
  return 0
end

string.dump = nil
own.string, own.math = lock(copy(string)), lock(copy(math))
getmetatable('').__metatable = nothing -- or a script could change the table that all strings share

local tables = copy(table)
function tables.insert(t, ...)
  if locked[t] then error(READONLY, 0) end
  return insert(t, ...)
end
own.table = lock(tables)

-- Stopping a script -------------------------------------------------------------------------------

local over -- why the script must stop, or nil
local is_changed -- something must be reset before the next script
local collect_kb = limit_kb / 4 -- collect garbage when more than this is in use
local function look()
  if not over then
    if collectgarbage('count') > collect_kb then
      collectgarbage()
      -- Wait until half of the free memory is used, or a large script would do little but collect.
      collect_kb = max(limit_kb / 4, (collectgarbage('count') + limit_kb) / 2)
    end
    over = host('look')
    if not over then return end
    is_changed = true
  end
  sethook(look, 'l') -- from now on at every line of this coroutine
  if byte(getinfo(2, 'S').source) ~= 61 then error(over, 0) end -- but not inside our own code
end
sethook(look, '', STEPS)

local coroutines = copy(coroutine)
function coroutines.create(f)
  local made = create(f)
  sethook(made, look, '', STEPS) -- each coroutine has its own hook
  return made
end
local function passed_on(ok, ...)
  if ok then return ... end
  local what = ...
  if type(what) == 'string' then fail(what) end
  error(what, 0)
end
function coroutines.wrap(f)
  local made = coroutines.create(f)
  return function(...) return passed_on(resume(made, ...)) end
end
own.coroutine = lock(coroutines)

-- Replies and arguments ---------------------------------------------------------------------------

local protocol = 2 -- of the replies that the script gets

local function one_line(text) return (text:gsub('[\r\n]', ' ')) end

-- Append a value to `out` as RESP. An array ends at its first nil. A value that RESP has no type
-- for, such as a function, becomes null.
local function write(out, value, depth)
  local kind = type(value)
  if kind == 'string' then out[#out + 1] = format('$%d\r\n', #value) .. value .. '\r\n' return end
  if kind == 'number' then out[#out + 1] = format(':%d\r\n', value) return end
  if kind == 'boolean' and protocol == 3 then out[#out + 1] = value and '#t\r\n' or '#f\r\n' return end
  if value == true then out[#out + 1] = ':1\r\n' return end
  if kind ~= 'table' then out[#out + 1] = '_\r\n' return end
  if depth == MAX_DEPTH then out[#out + 1] = '-ERR reached lua stack limit\r\n' return end
  depth = depth + 1
  value = locked[value] and {} or value
  local err, ok = rawget(value, 'err'), rawget(value, 'ok')
  if type(err) == 'string' then out[#out + 1] = '-' .. one_line(err) .. '\r\n' return end
  if type(ok) == 'string' then out[#out + 1] = '+' .. one_line(ok) .. '\r\n' return end
  local double, big = rawget(value, 'double'), rawget(value, 'big_number')
  if type(double) == 'number' then out[#out + 1] = format(',%.17g\r\n', double) return end
  local pairs_of, members = rawget(value, 'map'), rawget(value, 'set')
  if type(pairs_of) == 'table' or type(members) == 'table' then
    local head, count = #out + 1, 0
    out[head] = ''
    for name, item in next, pairs_of or members do
      write(out, name, depth)
      if pairs_of then write(out, item, depth) end
      count = count + 1
    end
    out[head] = format('%s%d\r\n', pairs_of and '%' or '~', count)
    return
  end
  if type(big) == 'string' then write(out, big, depth) return end
  local text = rawget(value, 'verbatim_string')
  if type(text) == 'table' and type(text.string) == 'string' and type(text.format) == 'string' then
    local form = text.format:match('^%a%a%a') or 'txt'
    out[#out + 1] = format('=%d\r\n%s:', #text.string + 4, form) .. text.string .. '\r\n'
    return
  end
  local count = 0
  while rawget(value, count + 1) ~= nil do count = count + 1 end
  out[#out + 1] = format('*%d\r\n', count)
  for i = 1, count do write(out, rawget(value, i), depth) end
end

-- redis -------------------------------------------------------------------------------------------

local redis = {
  call = call, pcall = pcall_command,
  LOG_DEBUG = 0, LOG_VERBOSE = 1, LOG_NOTICE = 2, LOG_WARNING = 3,
  REPL_NONE = 0, REPL_AOF = 1, REPL_SLAVE = 2, REPL_REPLICA = 2, REPL_ALL = 3,
  REDIS_VERSION = version, REDIS_VERSION_NUM = 0,
}

for part in version:gmatch('%d+') do redis.REDIS_VERSION_NUM = redis.REDIS_VERSION_NUM * 256 + part end

local function single(field, ...)
  local text = ...
  if select('#', ...) ~= 1 or type(text) ~= 'string' then
    return {err = 'ERR wrong number or type of arguments'}
  end
  return {[field] = text}
end
function redis.status_reply(...) return single('ok', ...) end
function redis.error_reply(...)
  local reply = single('err', ...)
  if sub(reply.err, 1, 1) == '-' then reply.err = sub(reply.err, 2) end
  if not find(reply.err, ' ', 1, true) then reply.err = 'ERR ' .. reply.err end
  return reply
end
function redis.sha1hex(...)
  if select('#', ...) ~= 1 then refuse('wrong number of arguments') end
  local text = ...
  if type(text) ~= 'string' then text = type(text) == 'number' and tostring(text) or '' end
  return ask('sha1hex', text)
end
function redis.log(level, ...)
  if select('#', ...) < 1 then refuse('redis.log() requires two arguments or more.') end
  if type(level) ~= 'number' then refuse('First argument must be a number (log level).') end
  if level < 0 or level > 3 then refuse('Invalid debug level.') end
  local words = {}
  for i = 1, select('#', ...) do words[i] = tostring((select(i, ...))) end
  ask('log', level, concat(words, ' '))
end
function redis.setresp(...)
  local wanted = ...
  if select('#', ...) ~= 1 then refuse('redis.setresp() requires one argument.') end
  if wanted ~= 2 and wanted ~= 3 then refuse('RESP version must be 2 or 3.') end
  protocol, is_changed = wanted, true
  host('setresp', wanted)
end
function redis.acl_check_cmd(...)
  local value, kind = host('allows', ...)
  if kind == ERROR then error({err = value}, 0) end
  return value
end
function redis.replicate_commands() return true end -- the log always has a script's effects
function redis.set_repl(flags)
  if type(flags) ~= 'number' or flags < 0 or flags > 3 then
    refuse('Invalid replication flags. Use REPL_AOF, REPL_REPLICA, REPL_ALL or REPL_NONE.')
  end
end
function redis.breakpoint() return false end
function redis.debug() end
own.redis = lock(redis)
own.server = own.redis -- Valkey's name for it

-- bit, struct, cjson, cmsgpack --------------------------------------------------------------------

local function library(name, functions)
  local content = {}
  for word in functions:gmatch('%S+') do
    content[word] = function(...) return ask(name .. '.' .. word, ...) end
  end
  return lock(content)
end
own.bit = library('bit', 'arshift band bnot bor bswap bxor lshift rol ror rshift tobit tohex')
own.struct = library('struct', 'pack size unpack')
local cjson, reset_cjson = loadstring(cjson_text, '=cjson')()(fail, function() is_changed = true end)
own.cjson = lock(cjson)
own.cmsgpack = lock(loadstring(cmsgpack_text, '=cmsgpack')()(fail, ask))

-- Running -----------------------------------------------------------------------------------------

local function describe(what)
  local info, text = place(), nil
  if type(what) == 'table' then text = rawget(what, 'err') else text = 'ERR ' .. tostring(what) end
  return {tostring(text or 'ERR unknown error'), info and info.source .. ':' .. info.currentline}
end

-- Return a script's first result for Python: unchanged, or as RESP followed by VALUE.
local function finish(value)
  local kind = type(value)
  if kind == 'string' or kind == 'number' then return value end
  if not value and protocol == 2 then return nil end
  if kind == 'table' and protocol == 2 and is_plain(value) then return value end
  local out = {}
  write(out, value, 0)
  return concat(out), VALUE
end

local function put_back()
  if over then
    sethook(look, '', STEPS) -- do this first: the hook still runs at every line
    over = nil
  end
  protocol, is_changed = 2, false
  reset_cjson()
end

local function start(f, KEYS, ARGV)
  if is_changed then put_back() end -- HOT
  own.KEYS, own.ARGV = KEYS, ARGV
  return f()
end

-- Libraries ---------------------------------------------------------------------------------------

local function check(is_right, text) if not is_right then refuse(text) end end
local function is_text(value) return type(value) == 'string' or type(value) == 'number' end

local function words_of(flags)
  local words = {}
  while flags[#words + 1] ~= nil do
    local word = flags[#words + 1]
    check(is_text(word) and ask('is_flag', tostring(word)), 'unknown flag given')
    words[#words + 1] = tostring(word)
  end
  return concat(words, ',')
end

-- Read the named arguments of redis.register_function{...}, checking them in the table's order.
local function named(given)
  check(type(given) == 'table', 'calling redis.register_function with a single argument is only ' ..
    'applicable to Lua table (representing named arguments).')
  local name, f, description, flags
  for word, value in next, given do
    check(is_text(word), 'named argument key given to redis.register_function is not a string')
    word = tostring(word):lower()
    if word == 'function_name' then
      check(is_text(value), 'function_name argument given to redis.register_function must be a string')
      name = value
    elseif word == 'description' then
      check(is_text(value), 'description argument given to redis.register_function must be a string')
      description = value
    elseif word == 'callback' then
      check(type(value) == 'function',
        'callback argument given to redis.register_function must be a function')
      f = value
    elseif word == 'flags' then
      check(type(value) == 'table',
        'flags argument to redis.register_function must be a table representing function flags')
      flags = words_of(value)
    else
      refuse('unknown argument given to redis.register_function')
    end
  end
  check(name, 'redis.register_function must get a function name argument')
  check(f, 'redis.register_function must get a callback argument')
  return name, f, description, flags
end

local scope = own -- the globals that a library sees now

local function register(...)
  check(scope ~= own, 'redis.register_function can only be called on FUNCTION LOAD command')
  local count = select('#', ...)
  check(count == 1 or count == 2, 'wrong number of arguments to redis.register_function')
  local name, f, description, flags = ...
  if count == 1 then
    name, f, description, flags = named(name)
  else
    check(is_text(name), 'first argument to redis.register_function must be a string')
    check(type(f) == 'function', 'second argument to redis.register_function must be a function')
  end
  local function run() -- a library's function gets keys and arguments as parameters, not as globals
    local keys, args = own.KEYS, own.ARGV
    own.KEYS, own.ARGV = nil, nil
    return f(keys, args)
  end
  local ok, why = host('register', tostring(name), run, description and tostring(description), flags or '')
  check(ok, why)
end

-- The only globals that a library sees while it is loaded. Its functions later see a script's.
local at_load = {register_function = register}
for _, name in ipairs{'log', 'LOG_DEBUG', 'LOG_VERBOSE', 'LOG_NOTICE', 'LOG_WARNING',
                      'REDIS_VERSION', 'REDIS_VERSION_NUM'} do
  at_load[name] = redis[name]
end
at_load = lock(setmetatable(at_load, missing))
at_load = setmetatable({redis = at_load, server = at_load}, missing)

local seen_by_library = setmetatable({}, {
  __index = function(_, name) return scope[name] end, __newindex = keep_out, __metatable = nothing,
})
locked[seen_by_library] = own

-- Compile and run a library. Return whether it compiled, and the text of an error or nil.
local function load_library(text)
  local f, message = compile(text, '@user_function', seen_by_library)
  if not f then return false, message end
  if is_changed then put_back() end
  scope = at_load
  local ok, what = xpcall(f, describe)
  scope = own
  return true, not ok and what[1] or nil
end

return describe, finish, compile, start, load_library
