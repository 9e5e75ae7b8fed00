//! The replaced functions of the standard library give the results and errors of the C functions.

use bytes::Bytes;
use mlua::{Lua, LuaString};
use proptest::{
    collection::vec,
    prelude::*,
    sample::select,
    test_runner::{Config, RngSeed, TestRunner},
};
use redis_protocol::resp2::types::BytesFrame;

use crate::{Script, Stop, run};

/// Defines `try(f)`, which records the results or the error of `f`, and `report()`.
const RECORDER: &str = "
local lines = {}
local function name(value)
  local kind = type(value)
  return (kind == 'table' or kind == 'function') and kind or kind .. ' ' .. tostring(value)
end
local function show(value)
  if type(value) ~= 'table' then return name(value) end
  local text = '{'
  for index = -3, 12 do text = text .. name(rawget(value, index)) .. ',' end
  return text .. '}'
end
local function record(...)
  local values, text = {...}, ''
  for index = 1, select('#', ...) do text = text .. show(values[index]) .. '; ' end
  lines[#lines + 1] = text
end
local function try(f) record(pcall(f)) end
local function report() return table.concat(lines, '\\n') end
";

/// Runs `body` in the sandbox and in an unmodified interpreter, and compares what they record.
fn compare(body: &str, args: &[Vec<u8>]) {
    let text = format!("{RECORDER}{body}\nreturn report()");
    let args: Vec<Bytes> = args.iter().cloned().map(Bytes::from).collect();
    let lua = Lua::new();
    let strings = args.iter().map(|arg| lua.create_string(arg).unwrap());
    let strings = lua.create_sequence_from(strings).unwrap();
    lua.globals().set("ARGV", strings).unwrap();
    let expected: LuaString = lua.load(&text).set_name("=user_script").call(()).unwrap();
    let script = Script::new(text.into());
    let reply = run(&script, &[], &args, &Stop::default(), |_| BytesFrame::Null);
    let BytesFrame::BulkString(found) = reply else {
        panic!("{reply:?}");
    };
    let lines = |text: &[u8]| -> Vec<String> {
        let lines = text.split(|&byte| byte == b'\n');
        lines.map(|line| line.escape_ascii().to_string()).collect()
    };
    let (found, expected) = (lines(&found), lines(&expected.as_bytes()));
    for (index, (found, expected)) in found.iter().zip(&expected).enumerate() {
        assert_eq!(found, expected, "record {index}");
    }
    assert_eq!(found.len(), expected.len());
}

/// Checks generated cases. `PROPTEST_CASES` and `PROPTEST_RNG_SEED` override the defaults.
fn for_all<S: Strategy>(cases: u32, strategy: S, check: impl Fn(S::Value)) {
    let mut config = Config {
        failure_persistence: None,
        ..Config::default()
    };
    if std::env::var_os("PROPTEST_CASES").is_none() {
        config.cases = cases;
    }
    if config.rng_seed == RngSeed::Random {
        config.rng_seed = RngSeed::Fixed(1);
    }
    let checked = TestRunner::new(config).run(&strategy, |case| {
        check(case);
        Ok(())
    });
    checked.unwrap();
}

/// Joins up to `count` of `pieces`.
fn joined(pieces: &'static [&'static str], count: usize) -> impl Strategy<Value = Vec<u8>> {
    vec(select(pieces), 0..=count).prop_map(|pieces| pieces.concat().into_bytes())
}

/// Searches each of the subjects `ARGV[4..]` for the pattern `ARGV[1]` in every way.
const SEARCHES: &str = "
local pattern, template, number = ARGV[1], ARGV[2], tonumber(ARGV[3])
local map = {a = 'A', b = false, ab = 7, [1] = 'first', [''] = '_', ['1'] = {}}
for index = 4, #ARGV do
  local subject = ARGV[index]
  try(function() record(subject:find(pattern)) end)
  try(function() record(subject:find(pattern, number)) end)
  try(function() record(subject:find(pattern, number, true)) end)
  try(function() record(subject:match(pattern, number)) end)
  try(function() for a, b, c in subject:gmatch(pattern) do record(a, b, c) end end)
  try(function() record(subject:gsub(pattern, template)) end)
  try(function() record(subject:gsub(pattern, map, number)) end)
  try(function()
    record(subject:gsub(pattern, function(...) record(...) return ... ~= 'a' and '<>' end))
  end)
end";

fn compare_searches(pattern: impl Strategy<Value = Vec<u8>>) {
    const TEMPLATE: &[&str] = &["x", "%0", "%1", "%1", "%2", "%%", "%", "%a", "\0"];
    const SUBJECT: &[&str] = &[
        "a", "a", "a", "b", "b", "ab", "1", " ", "(", ")", "]", "-", "%", "^", "$", "\0", "é",
    ];
    let subjects = vec(joined(SUBJECT, 8), 3);
    let cases = (pattern, joined(TEMPLATE, 3), -9..9_i32, subjects);
    for_all(96, cases, |(pattern, template, number, subjects)| {
        let mut args = vec![pattern, template, number.to_string().into_bytes()];
        args.extend(subjects);
        compare(SEARCHES, &args);
    });
}

#[test]
fn valid_patterns_match_as_in_c() {
    let item = r"(a|b|\.|%a|%D|%s|\[ab\]|\[\^a\]|\[a-c%d\])[*+?-]?|%b\(\)|%bab|%f\[%w\]|\(\)";
    let group = format!(r"({item})|\(({item}){{1,2}}\)(%1)?|\(\(({item})\)({item})\)");
    let pattern = format!(r"\^?({group}){{0,3}}\$?");
    compare_searches(proptest::string::bytes_regex(&pattern).unwrap());
}

#[test]
fn arbitrary_patterns_match_or_fail_as_in_c() {
    const PIECES: &[&str] = &[
        "a", "b", ".", "%", "%", "(", ")", "[", "[", "]", "]", "^", "$", "*", "+", "-", "-", "?",
        "%b", "%f", "%0", "%1", "%2", "%z", "\0", "é",
    ];
    compare_searches(joined(PIECES, 7));
}

#[test]
fn sets_and_classes_have_the_same_bytes_as_in_c() {
    const MEMBERS: &[&str] = &["a", "z", "!", "-", "-", "%", "%", "]", "^", "%s", "%W", "é"];
    let all_bytes: Vec<u8> = (0..=u8::MAX).collect();
    let body = "for index = 2, #ARGV do
        try(function() record(ARGV[1]:gsub(ARGV[index], '')) end)
    end";
    let mut args = vec![all_bytes.clone()];
    args.extend((b' '..=b'~').map(|name| vec![b'%', name]));
    compare(body, &args);
    for_all(16, vec(joined(MEMBERS, 5), 16), |sets| {
        let mut args = vec![all_bytes.clone()];
        args.extend(sets.iter().map(|set| [b"[", &set[..], b"]"].concat()));
        compare(body, &args);
    });
}

#[test]
fn any_arguments_give_the_results_and_errors_of_c() {
    const FUNCTIONS: &[&str] = &[
        "string.find",
        "string.match",
        "string.gmatch",
        "string.gfind",
        "string.gsub",
        "string.rep",
        "string.char",
        "string.format",
        "('a%d'):format",
        "('aba'):find",
        "('aba'):gsub",
        "('ab'):rep",
        "math.max",
        "math.min",
        "table.insert",
        "table.remove",
        "table.sort",
        "unpack",
    ];
    const VALUES: &[&str] = &[
        "nil", "true", "0", "1", "2", "-2", "2.7", "-0.5", "9", "2^32+2", "'2'", "''", "'a'",
        "'%d'", "list", "list", "guarded", "mixed", "greater",
    ];
    let first = prop_oneof![select(VALUES), select(&["list", "guarded", "'aba'"][..])];
    let call = (select(FUNCTIONS), first, vec(select(VALUES), 0..5));
    let statement = (call, 0..20).prop_map(|((function, first, rest), form)| {
        let args = [vec![first], rest].concat().join(", ");
        let call = match form {
            0 => format!("{function}()"),
            1..4 if !function.contains(':') => format!("pcall({function}, {args})"),
            _ => format!("{function}({args})"),
        };
        format!("reset() try(function() record({call}) end) record(list, guarded)\n")
    });
    let setup = "local list, guarded, mixed
        local function greater(a, b) return (tonumber(a) or 0) > (tonumber(b) or 0) end
        local function refuse() error('not a raw access') end
        local function reset()
          list, mixed = {3, 1, 4, 1, 5}, {1, 'a', 2}
          guarded = setmetatable({2, 7, 1}, {__index = refuse, __newindex = refuse})
        end\n";
    for_all(32, vec(statement, 40), |statements| {
        compare(&format!("{setup}{}", statements.concat()), &[]);
    });
}

#[test]
fn corner_cases_are_those_of_c() {
    let calls = [
        "xpcall(function() return 1, nil, 3 end, error)",
        "xpcall(function() error('a') end, function(why) return why .. '!', 2 end)",
        "xpcall(function() error({7}) end, function(why) return why end)",
        "xpcall(error, function(why) if why ~= 1 then error(1, 0) end return 'second' end)",
        "xpcall(error, error)",
        "xpcall(error, nil)",
        "xpcall(nil, tostring)",
        "xpcall(error)",
        "select('#', unpack({}, 1, 7997))",
        "select('#', unpack({}, 1, 7998))",
        "select('#', unpack({('a'):rep(7998):byte(1, 7990)}))",
        "unpack({}, 2^31 - 1, -2^31)",
        "collectgarbage('setpause', 100), collectgarbage('setpause', 150)",
        "collectgarbage('setstepmul', 400), collectgarbage('setstepmul'), collectgarbage()",
        "collectgarbage('none')",
        "table.sort({1, 2, 3, 4, 5}, function() return true end)",
        "table.sort({1, 2}, function() error({1}) end)",
        "table.sort({1, 2}, function() error('mine') end)",
        "table.sort({{}, {}})",
        "('a'):gsub('a', function() error({1}) end)",
        "('ab'):rep(1500):gsub('a', string.upper)",
        "('abc'):gsub('%w', setmetatable({}, {__index = function(_, key) return key .. key end}))",
        "('a'):rep(33):match(('(a)'):rep(32))",
        "('a'):rep(33):match(('(a)'):rep(33))",
        "('a'):rep(1000):find(('a?'):rep(1000))",
        "loadstring('return 1 +')",
        "loadstring('x x', '=named')",
        "loadstring('')()",
        "loadstring('return ' .. ('1 + '):rep(1000) .. '#\"' .. ('x'):rep(2000) .. '\"')()",
        "loadstring('return', {})",
        "math.max(unpack({1, '7', 3, 4, 5, 6}))",
    ];
    for call in calls {
        compare(&format!("try(function() record({call}) end)"), &[]);
    }
}
