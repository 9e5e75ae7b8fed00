//! No script crashes the process or keeps running after it is stopped.

use std::{
    sync::mpsc::{self, RecvTimeoutError},
    thread,
    time::Duration,
};

use redis_protocol::resp2::types::BytesFrame;

use crate::{Script, Stop, check, run};

/// Far longer than any of these scripts needs, and far shorter than it would run if not stopped.
const TIMEOUT: Duration = Duration::from_secs(60);

/// The stack of a Tokio worker, and one that is too small for the interpreter.
const STACKS: [usize; 2] = [2 << 20, 128 << 10];

const STOPPED: &str = "ERR stopped";

/// Runs `work` on a thread with `stack` bytes of stack.
fn on_thread<T: Send + 'static>(
    name: &str,
    stack: usize,
    work: impl FnOnce() -> T + Send + 'static,
) -> T {
    let (sender, result) = mpsc::sync_channel(1);
    let thread = thread::Builder::new().stack_size(stack);
    thread.spawn(move || sender.send(work()).is_ok()).unwrap();
    match result.recv_timeout(TIMEOUT) {
        Ok(result) => result,
        Err(RecvTimeoutError::Timeout) => panic!("still running: {name:.200}"),
        Err(RecvTimeoutError::Disconnected) => panic!("panicked: {name:.200}"),
    }
}

/// Runs a script. It is stopped shortly after its first `redis.call`, which is when it is most
/// likely inside the operation under test. It must end wherever it is.
fn eval_on(stack: usize, text: &str) -> BytesFrame {
    let script = Script::new(text.to_owned().into());
    on_thread(text, stack, move || {
        let stop = Stop::default();
        run(&script, &[], &[], &stop, |_| {
            let stop = stop.clone();
            thread::spawn(move || {
                thread::sleep(Duration::from_millis(10));
                stop.now(STOPPED);
            });
            BytesFrame::Null
        })
    })
}

fn eval(text: &str) -> BytesFrame {
    eval_on(STACKS[0], text)
}

fn error_of(text: &str) -> String {
    match eval(text) {
        BytesFrame::Error(error) => error.to_string(),
        other => panic!("{text}: {other:?}"),
    }
}

/// Checks that each operation, which would take minutes or longer, ends when it is stopped.
fn assert_all_stop(setup: &str, operations: &[&str]) {
    for operation in operations {
        let script = format!("{setup} redis.call('start') while true do {operation} end");
        assert_eq!(error_of(&script), STOPPED, "{operation}");
    }
}

#[test]
fn long_patterns_match_or_fail_without_recursion() {
    for item in ["a?", "a-a", "a*b?", "[a]?"] {
        let script = format!("return (('a'):rep(5e4):find(('{item}'):rep(5e4)))");
        assert_eq!(eval(&script), BytesFrame::Integer(1), "{item}");
    }
    for call in [
        "find(p)",
        "match(p)",
        "gmatch(p)()",
        "gfind(p)()",
        "gsub(p, '')",
    ] {
        let script = format!("local p = ('a-'):rep(2.1e5) return ('a'):{call}");
        assert!(error_of(&script).contains("pattern too complex"), "{call}");
    }
}

#[test]
fn pattern_searches_stop() {
    assert_all_stop(
        "local s, hard = ('a'):rep(1e6), ('a*'):rep(20) .. 'b'",
        &[
            "s:find(hard)",
            "s:match(('a?'):rep(60) .. 'b')",
            "s:gmatch(hard)()",
            "s:gfind(hard)()",
            "s:gsub(hard, '')",
            "s:gsub(hard, {})",
            "s:gsub(hard, type)",
            "s:find('.-b')",
            "s:find('%bab')",
            "s:find('(a*)%1b')",
            "s:find('[' .. ('b'):rep(1e5) .. 'a]*b')",
            "s:gsub('(b?)', ('%1'):rep(1e5))",
            "s:find(('a'):rep(5e5) .. 'b', 1, true)",
        ],
    );
}

#[test]
fn table_functions_stop() {
    // A hash part with the keys 1, 2, 4 and so on makes the length half a billion.
    let keys: String = (0..=29).map(|bit| format!("[2^{bit}] = 1, ")).collect();
    assert_all_stop(
        &format!("local sparse = {{{keys}}} assert(#sparse == 2^29)"),
        &[
            "table.insert({}, -2^31, 1)",
            "table.insert(sparse, 1, 1)",
            "table.insert(setmetatable(sparse, {}), 1, 1)",
            "table.remove(sparse, 1)",
            "table.foreachi(sparse, math.randomseed)",
        ],
    );
    assert_all_stop(
        "local s, t = ('\\0'):rep(1e6), {} for i = 1, 2e4 do t[i] = s end",
        &[
            "table.sort(t)",
            "table.sort(t, function(a, b) return a < b end)",
            "table.foreach(t, function() s:upper() end)",
        ],
    );
}

#[test]
fn loops_of_expensive_steps_stop() {
    assert_all_stop(
        "local s = (' '):rep(4e6) .. '1' local t = {} for i = 1, 7000 do t[i] = s end",
        &[
            "s:upper()",
            "local _ = s + s",
            "local _ = s .. s",
            "redis.sha1hex(s)",
            "collectgarbage()",
            "(''):rep(2^31 - 1)",
            "bit.bor(unpack(t))",
            "struct.pack(('d'):rep(7000), unpack(t))",
            "pcall(math.max, unpack(t))",
            "pcall(math.min, unpack(t))",
            "pcall(string.char, unpack(t))",
            "pcall(string.format, ('%d'):rep(7000), unpack(t))",
        ],
    );
}

#[test]
fn garbage_collector_settings_do_not_slow_library_functions() {
    assert_all_stop(
        "local t, kept = {}, {} for i = 1, 1e5 do t[i], kept[i] = i, {} end \
        collectgarbage('setpause', 0) collectgarbage('setstepmul', 0) collectgarbage()",
        &["table.concat(t)"],
    );
}

#[test]
fn serializers_stop() {
    // Iterating over a table visits the slots of its deleted keys.
    assert_all_stop(
        "local emptied, shared = {}, {} \
        for i = 1, 2e5 do emptied[i] = 1 shared[i] = emptied end \
        for i = 1, 2e5 do emptied[i] = nil end",
        &["cjson.encode(shared)", "cmsgpack.pack(shared)"],
    );
    assert_all_stop(
        "local nils = ('\\192'):rep(4e6)",
        &["cmsgpack.unpack_one('\\221\\0\\61\\9\\0' .. nils)"],
    );
}

#[test]
fn catching_the_stop_does_not_help() {
    assert_all_stop(
        "local function spin() while true do end end \
        local function catch() while true do pcall(spin) end end \
        local function fork() \
          coroutine.resume(coroutine.create(fork)) coroutine.resume(coroutine.create(fork)) \
        end \
        local function retry() xpcall(error, retry) xpcall(error, retry) end",
        &[
            "xpcall(spin, spin)",
            "xpcall(catch, catch)",
            "retry()",
            "fork()",
            "coroutine.resume(coroutine.create(catch)) catch()",
            "pcall(coroutine.wrap(function() pcall(coroutine.wrap(spin)) catch() end))",
            "error(setmetatable({}, {__index = catch}))",
            "tostring(setmetatable({}, {__tostring = catch}))",
            "string.gsub('a', 'a', catch)",
            "table.sort({1, 2}, catch)",
        ],
    );
}

/// Source text that takes the compiler many minutes.
fn slow_source() -> String {
    format!("local a return a{}", " or a".repeat(1_000_000))
}

#[test]
fn the_compiler_stops() {
    assert_all_stop(
        "local text = 'local a return a' .. (' or a'):rep(1e6)",
        &["loadstring(text)"],
    );
    let stopped = on_thread("compiling", STACKS[0], || {
        let (script, stop) = (Script::new(slow_source().into()), Stop::default());
        stop.now(STOPPED);
        run(&script, &[], &[], &stop, |_| BytesFrame::Null)
    });
    assert_eq!(stopped, BytesFrame::Error(STOPPED.into()));
}

#[test]
fn checking_a_script_has_a_time_limit() {
    let checked = on_thread("checking", STACKS[0], || {
        check(&Script::new(slow_source().into()))
    });
    assert!(checked.unwrap_err().contains("longer than 1 second"));
}

#[test]
fn unpack_rejects_counts_that_overflow() {
    for range in ["0, 2^31 - 1", "-2^31, 2^31 - 1", "-2^31, 0", "-2^31"] {
        let error = error_of(&format!("return unpack({{1}}, {range})"));
        assert!(error.contains("too many results to unpack"), "{error}");
    }
}

#[test]
fn the_deepest_nesting_fits_on_any_stack() {
    // Each recursion goes as deep as the interpreter allows, and converts deep values at the end.
    let recursions = [
        "pcall(deeper)",
        "pcall(coroutine.wrap(deeper))",
        "pcall(table.sort, {1, 2}, deeper)",
        "pcall(tostring, setmetatable({}, {__tostring = deeper}))",
        "pcall(string.gsub, 'a', 'a', deeper)",
        "xpcall(error, deeper)",
    ];
    for (recursion, stack) in recursions.into_iter().zip(STACKS.into_iter().cycle()) {
        let script = format!(
            "local is_done = false
            local function convert()
              cjson.encode(cjson.decode(('['):rep(999) .. '1' .. (']'):rep(999)))
              cjson.encode(cjson.decode(('{{\"a\":'):rep(999) .. '1' .. ('}}'):rep(999)))
              cmsgpack.unpack(('\\145'):rep(999) .. '\\1')
              loadstring(('return function() '):rep(200))
            end
            local function deeper()
              {recursion}
              is_done = is_done or pcall(convert)
            end
            deeper()
            return is_done"
        );
        assert_eq!(
            eval_on(stack, &script),
            BytesFrame::Integer(1),
            "{recursion}"
        );
    }
}

#[test]
fn nested_coroutines_fail_safely_without_memory() {
    // The coroutines run once before, so that they need no more memory to resume each other.
    let script = "
        local threads, resume, pcall, gc = {}, coroutine.resume, pcall, collectgarbage
        for i = 1, 250 do
          threads[i] = coroutine.create(function()
            coroutine.yield() resume(threads[i + 1])
          end)
          resume(threads[i])
        end
        local blocks, block, count = {('x'):rep(2^19), ('x'):rep(2^12), ('x'):rep(40), ''}, '', 0
        local function fill() while true do count = count + 1 local _ = block .. count end end
        local function exhaust()
          for i = 1, 4 do block = blocks[i] pcall(fill) pcall(fill) end
          resume(threads[1])
        end
        gc('stop') pcall(exhaust)
        return coroutine.status(threads[150]) == 'dead'";
    assert_eq!(eval(script), BytesFrame::Integer(1));
}

#[test]
fn results_outside_the_interpreter_are_bounded() {
    let shared =
        "local s, t = ('x'):rep(1e6), {} for i = 1, 1e4 do t[i] = {FIELD = s} end return t";
    for field in ["ok", "err"] {
        let error = error_of(&shared.replace("FIELD", field));
        assert!(error.contains("64 MiB limit"), "{error}");
    }
    let error = error_of("local s = ('x'):rep(1e5) return (s:gsub('x', s))");
    assert!(error.contains("not enough memory"), "{error}");
}

#[test]
fn host_errors_reach_scripts_as_strings() {
    for call in [
        "redis.sha1hex, setmetatable({}, {__tostring = function() end})",
        "redis.call, unpack(long, 1, 100)",
        "string.find, {}, unpack(distinct)",
        "bit.bor, unpack(distinct)",
    ] {
        let script = format!(
            "local s, long, distinct = ('x'):rep(1e6), {{}}, {{}}
            for i = 1, 7999 do long[i], distinct[i] = s, 'x' .. i end
            return type(select(2, pcall({call})))"
        );
        assert_eq!(
            eval(&script),
            BytesFrame::BulkString("string".into()),
            "{call}"
        );
    }
}

#[test]
fn errors_keep_their_position_after_a_tail_call_in_one_line() {
    let error = error_of("return string.rep()");
    let expected = "ERR user_script:1: bad argument #1 to 'rep' (string expected, got no value)";
    assert!(error.starts_with(expected), "{error}");
    assert!(error.ends_with(", on @user_script:1."), "{error}");
}
