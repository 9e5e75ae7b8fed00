-- Builds the sandboxed environment of a client's script.
--
-- Takes the table of host functions, and returns a function that runs a script.
local host, install_standard_library = ...

local error, getmetatable, select, setmetatable, tostring, type, xpcall =
  error, getmetatable, select, setmetatable, tostring, type, xpcall
local byte, format, pcall, setfenv = string.byte, string.format, pcall, setfenv
local major, minor, patch = host.version:match('(%d+)%.(%d+)%.(%d+)')

-- The locals above keep referring to the original C functions.
local results = install_standard_library(host)

local redis = {
  LOG_DEBUG = 0, LOG_VERBOSE = 1, LOG_NOTICE = 2, LOG_WARNING = 3,
  REPL_NONE = 0, REPL_SLAVE = 1, REPL_REPLICA = 1, REPL_AOF = 2, REPL_ALL = 3,
  REDIS_VERSION = host.version, REDIS_VERSION_NUM = major * 65536 + minor * 256 + patch,
}

local function failure(text)
  return { err = text }
end

-- Runs a command through the host if `is_call` is true, and checks its ACL permission otherwise.
local function ask(is_call, ...)
  local count = select('#', ...)
  if count == 0 then
    return failure('ERR Please specify at least one argument for this redis lib call')
  end
  local args = { ... }
  for index = 1, count do
    local kind = type(args[index])
    if kind == 'number' then
      args[index] = format('%.17g', args[index])
    elseif kind ~= 'string' then
      return failure('ERR Lua redis lib command arguments must be strings or integers')
    end
  end
  return results(pcall(host.ask, args, is_call))
end

local function unless_failed(reply)
  if type(reply) == 'table' and reply.err then
    error(reply, 0)
  end
  return reply
end

function redis.pcall(...) return ask(true, ...) end
function redis.call(...) return unless_failed(ask(true, ...)) end
function redis.acl_check_cmd(...) return unless_failed(ask(false, ...)) == 1 end

-- Returns a function that wraps its string argument in a status or error reply.
local function line(field)
  return function(...)
    local text = ...
    if select('#', ...) ~= 1 or type(text) ~= 'string' then
      return failure('ERR wrong number or type of arguments')
    end
    return { [field] = text }
  end
end
redis.status_reply = line('ok')
redis.error_reply = function(...)
  local reply = line('err')(...)
  -- As in Redis, the first word of an error is its code.
  if byte(reply.err) == 45 then
    reply.err = reply.err:sub(2)
  elseif not reply.err:find(' ', 1, true) then
    reply.err = 'ERR ' .. reply.err
  end
  return reply
end

function redis.sha1hex(...)
  if select('#', ...) ~= 1 then
    error('wrong number of arguments', 0)
  end
  return results(pcall(host.sha1hex, tostring((...))))
end

function redis.setresp(version)
  if version ~= 2 and version ~= 3 then
    error('RESP version must be 2 or 3.', 0)
  end
end

-- Replication, debugging and logging calls are accepted for compatibility and have no effect.
function redis.replicate_commands() return true end
function redis.set_repl() end
function redis.breakpoint() return false end
function redis.debug() end
function redis.log() end

local function library(functions)
  local all = {}
  for name, run in pairs(functions) do
    all[name] = type(run) == 'function' and function(...) return results(pcall(run, ...)) end or run
  end
  return all
end

-- The host functions take and return multiple values as a table.
local message_pack, structs, unpack = host.message_pack, host.structs, unpack
local function values(found, count) return unpack(found, 1, count) end
local function place_and_values(found, count, place) return place, unpack(found, 1, count) end
local cmsgpack = {
  pack = function(...) return results(pcall(message_pack.pack, { ... }, select('#', ...))) end,
  unpack = function(text) return values(results(pcall(message_pack.unpack, text))) end,
  unpack_one = function(text, offset)
    return place_and_values(results(pcall(message_pack.unpack, text, 1, offset)))
  end,
  unpack_limit = function(text, limit, offset)
    return place_and_values(results(pcall(message_pack.unpack, text, limit, offset)))
  end,
}
local struct = {
  pack = function(format, ...) return results(pcall(structs.pack, format, { ... })) end,
  unpack = function(format, data, place)
    return values(results(pcall(structs.unpack, format, data, place)))
  end,
  size = function(format) return results(pcall(structs.size, format)) end,
}

-- Each cjson instance has its own settings.
local function cjson()
  local made = library(results(pcall(host.cjson)))
  made.new = cjson
  return made
end

local seen = {
  redis = redis, server = redis, cjson = cjson(), cmsgpack = cmsgpack,
  struct = struct, bit = library(host.bit), os = { clock = os.clock },
  _VERSION = _VERSION,
}
for _, name in ipairs({
  'assert', 'collectgarbage', 'coroutine', 'error', 'gcinfo', 'getmetatable', 'ipairs', 'math',
  'next', 'pairs', 'pcall', 'rawequal', 'rawget', 'rawset', 'select', 'setmetatable', 'string',
  'table', 'tonumber', 'tostring', 'type', 'unpack', 'xpcall',
}) do
  seen[name] = _G[name]
end

local globals = setmetatable({}, {
  __index = function(_, name)
    local value = seen[name]
    if value == nil then
      error("Script attempted to access nonexistent global variable '" .. tostring(name) .. "'", 2)
    end
    return value
  end,
  __newindex = function()
    error('Attempt to modify a readonly table', 2)
  end,
  __metatable = false,
})
seen._G = globals

-- Accept source text only: a binary chunk could escape the sandbox.
function seen.loadstring(text, name)
  if type(text) ~= 'string' or byte(text) == 27 then
    error('only text can be loaded', 2)
  end
  local loaded, why = results(pcall(host.compile, text, name))
  return loaded and setfenv(loaded, globals), why
end

getmetatable('').__metatable = false

local function explain(failed)
  if type(failed) ~= 'table' then
    failed = { err = 'ERR ' .. tostring(failed) }
  elseif failed.err == nil then
    failed = { err = 'ERR unknown error' }
  end
  return { err = failed.err, line = host.line() }
end

return function(script, keys, args)
  seen.KEYS, seen.ARGV = keys, args
  return xpcall(setfenv(script, globals), explain)
end
