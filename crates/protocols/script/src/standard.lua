-- Replaces the functions of Lua's standard library that could crash the process or run without
-- checking whether the script must stop. The replacements give the same results and errors.
--
-- Returns the function that converts the outcome of a host function.
local host = ...

local error, getmetatable, pcall, rawget, rawset, select, tonumber, type =
  error, getmetatable, pcall, rawget, rawset, select, tonumber, type
local byte, sub, concat = string.byte, string.sub, table.concat
local c_collectgarbage, c_insert, c_match, c_remove, c_rep, c_sort, c_unpack =
  collectgarbage, table.insert, string.match, table.remove, string.rep, table.sort, unpack
local strings = host.strings

-- Takes the results of `pcall(host_function, ...)`. Returns its values, or raises its error.
local function results(is_called, is_done, ...)
  if is_called and is_done then return ... end
  if is_called then error((...), 0) end
  if type(is_done) == 'string' then error(is_done, 0) end
  -- An error object of mlua holds memory outside the limit, so a script must not accumulate them.
  is_done = nil
  c_collectgarbage()
  error('stack overflow or not enough memory', 0)
end

-- Raises the error of the library function `name` at the place where the script called it.
local function fail(name, why)
  if type(why) == 'string' and why ~= 'not enough memory' then
    why = results(pcall(host.locate, why, name))
  end
  error(why, 0)
end

-- Raises the error that a C function gives for these invalid arguments.
local function reject(name, c_function, ...)
  local _, why = pcall(c_function, ...)
  fail(name, why)
end

-- Converts an argument to an `int` as C does. Returns nil if it is not a number.
local function to_int(value)
  local number = tonumber(value)
  if not number or (number % 1 == 0 and -2 ^ 31 <= number and number < 2 ^ 31) then
    return number
  end
  return (results(pcall(host.to_int, number)))
end

-- Patterns: the C matcher recurses without a limit and cannot be interrupted.

function string.find(...) return results(pcall(strings.find, ...)) end
function string.match(...) return results(pcall(strings.match, ...)) end

function string.gmatch(...)
  local subject, pattern = results(pcall(strings.gmatch_arguments, ...))
  local from = 0
  local function advance(first, last, ...)
    if first then
      from = last < first and last + 1 or last
      return ...
    end
  end
  return function()
    return advance(results(pcall(strings.next_match, subject, pattern, from)))
  end
end
string.gfind = string.gmatch

local function call(replace, first, last, ...)
  if first then return first, last, (replace(...)) end
end

local function look_up(replace, first, last, key)
  if first then return first, last, replace[key] end
end

function string.gsub(...)
  local subject, pattern, limit = results(pcall(strings.gsub_arguments, ...))
  local _, _, replace = ...
  local is_table = type(replace) == 'table'
  if not is_table and type(replace) ~= 'function' then
    return results(pcall(strings.substitute, subject, pattern, replace, limit))
  end
  -- This loop is in Lua so that the partial results of nested calls count against the memory limit.
  local is_anchored, apply = byte(pattern) == 94, is_table and look_up or call
  if is_anchored and limit > 1 then limit = 1 end
  local blocks, pieces, count, copied, from = {}, {}, 0, 0, 0
  while count < limit do
    local first, last, value = apply(replace,
      results(pcall(strings.next_match, subject, pattern, from, is_anchored, is_table)))
    if not first then break end
    count, from = count + 1, last < first and last + 1 or last
    if value then
      local kind = type(value)
      if kind ~= 'string' and kind ~= 'number' then
        fail('gsub', 'invalid replacement value (a ' .. kind .. ')')
      end
      pieces[#pieces + 1], copied = sub(subject, copied + 1, first - 1) .. value, last
      if #pieces == 1024 then blocks[#blocks + 1], pieces = concat(pieces), {} end
    end
  end
  pieces[#pieces + 1] = sub(subject, copied + 1)
  blocks[#blocks + 1] = concat(pieces)
  return concat(blocks), count
end

-- C would append the empty string up to two billion times. The memory limit ends other loops.
function string.rep(...)
  local text, count = ...
  if text == '' and tonumber(count) then return '' end
  local is_done, result = pcall(c_rep, ...)
  if is_done then return result end
  fail('rep', result)
end

-- These parse each argument as a number, and thousands of arguments can be the same long string.
local function limit_arguments(library, name)
  local c_function = library[name]
  library[name] = function(...)
    local count = select('#', ...)
    if count > 4 then
      local values, bytes = { ... }, 0
      for index = 1, count do
        if type(values[index]) == 'string' then bytes = bytes + #values[index] end
      end
      if bytes > host.memory then fail(name, 'arguments are longer than 64 MiB in total') end
    end
    local is_done, result = pcall(c_function, ...)
    if is_done then return result end
    fail(name, result)
  end
end
limit_arguments(string, 'char')
limit_arguments(string, 'format')
limit_arguments(math, 'max')
limit_arguments(math, 'min')

-- Tables: a position or the length of a sparse table can make C shift billions of elements.

-- Copies each element from `index + step` to `index`, for the indexes from `first` to `last`.
local function shift(list, first, last, step)
  if getmetatable(list) == nil then
    for index = first, last, step do list[index] = list[index + step] end
  else
    for index = first, last, step do rawset(list, index, rawget(list, index + step)) end
  end
end

function table.insert(...)
  local count, list, position, value = select('#', ...), ...
  if type(list) ~= 'table' then reject('insert', c_insert, ...) end
  if count == 2 then
    rawset(list, #list + 1, position)
    return
  end
  position = count == 3 and to_int(position) or reject('insert', c_insert, ...)
  shift(list, #list + 1, position + 1, -1)
  rawset(list, position, value)
end

function table.remove(...)
  local list, position = ...
  if type(list) ~= 'table' then reject('remove', c_remove, ...) end
  local length = #list
  position = position == nil and length or to_int(position) or reject('remove', c_remove, ...)
  if position < 1 or position > length then return end
  local value = rawget(list, position)
  if position < length then shift(list, position, length - 1, 1) end
  rawset(list, length, nil)
  return value
end

-- Quicksort can take quadratic time. It is interrupted when it calls a comparison function.
local function less(one, other) return one < other end

function table.sort(...)
  local list, compare = ...
  if type(list) ~= 'table' or (compare ~= nil and type(compare) ~= 'function') then
    reject('sort', c_sort, ...)
  end
  local is_done, why = pcall(c_sort, list, compare or less)
  if is_done then return end
  if why == 'invalid order function for sorting' then fail('sort', why) end
  -- An error of `less` has its position, where C has none.
  if type(why) == 'string' then why = c_match(why, '^prelude:%d+: (.*)') or why end
  error(why, 0)
end

-- C counts the results in an `int`. If that overflows, it writes past the end of the stack.
function unpack(...)
  local list, first, last = ...
  if type(list) ~= 'table' then reject('unpack', c_unpack, ...) end
  local from = first == nil and 1 or to_int(first) or reject('unpack', c_unpack, ...)
  local to = last == nil and #list or to_int(last) or reject('unpack', c_unpack, ...)
  if from > to then return end
  -- A C function has 8,000 stack slots for its arguments and results.
  if to - from + 1 + select('#', ...) > 8000 then fail('unpack', 'too many results to unpack') end
  if last ~= nil then return c_unpack(list, from, to) end
  if first ~= nil then return c_unpack(list, from) end
  return c_unpack(list)
end

-- The pause and the step multiplier are remembered but not used. With both at 0, each allocation
-- inside a library function would run a full collection.
local pause, multiplier = 200, 200

function collectgarbage(...)
  c_collectgarbage('setpause', pause)
  c_collectgarbage('setstepmul', multiplier)
  local is_done, result = pcall(c_collectgarbage, ...)
  pause, multiplier = c_collectgarbage('setpause', 200), c_collectgarbage('setstepmul', 200)
  if is_done then return result end
  fail('collectgarbage', result)
end

-- C calls the handler where the error is raised. Inside a hook or a finalizer, hooks are disabled
-- and nothing could stop it. So the handler runs after the stack has been unwound.
local function handle(handler, is_done, ...)
  if is_done then return true, ... end
  local failure = ...
  -- As in C, an error in the handler is passed to the handler, until the C stack would overflow.
  for _ = 1, type(handler) == 'function' and 200 or 0 do
    is_done, failure = pcall(handler, failure)
    if is_done then return false, failure end
  end
  return false, 'error in error handling'
end

function xpcall(...)
  if select('#', ...) < 2 then fail('xpcall', "bad argument #2 to '?' (value expected)") end
  local run, handler = ...
  return handle(handler, pcall(run))
end

-- `coroutine.resume` creates this message outside any protected call, where a failed allocation
-- aborts the process. A string that already exists needs no allocation.
_G.RESUME_OVERFLOW = 'C stack overflow'

return results
