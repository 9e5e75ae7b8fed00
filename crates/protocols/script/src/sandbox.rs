//! Runs a script in a new, sandboxed interpreter.

use std::{
    sync::OnceLock,
    time::{Duration, Instant},
};

use bytes::Bytes;
use mlua::{
    Function, IntoLuaMulti, Lua, LuaString, MultiValue, Result, StdLib, Table, Value,
    chunk::ChunkMode,
};
use redis_protocol::resp2::types::BytesFrame;

use crate::{
    arguments::{self, Arguments},
    bits,
    compile::{Compiled, compile},
    convert, fallible, json, limits, message_pack,
    position::{self, SingleLine},
    script::{Digest, Script},
    shebang,
    stop::Stop,
    strings, structs,
};

/// The Redis version reported to clients and scripts. They use it to decide which commands are
/// supported.
pub const REDIS_VERSION: &str = "7.4.0";

/// Builds the environment that a script sees.
static PRELUDE: OwnChunk = OwnChunk::new(include_str!("prelude.lua"));

/// Guards the standard library. The prelude calls it.
static STANDARD: OwnChunk = OwnChunk::new(include_str!("standard.lua"));

/// Compilation timeout of [`check`]. An ordinary script of a megabyte takes milliseconds.
const CHECK_TIMEOUT: Duration = Duration::from_secs(1);

/// Lua code of the sandbox itself, which is compiled once for all runs.
struct OwnChunk {
    source: &'static str,
    bytecode: OnceLock<Vec<u8>>,
}

impl OwnChunk {
    const fn new(source: &'static str) -> Self {
        let bytecode = OnceLock::new();
        Self { source, bytecode }
    }

    fn load(&self, lua: &Lua) -> Result<Function> {
        if let Some(bytecode) = self.bytecode.get() {
            let chunk = lua.load(&bytecode[..]).set_mode(ChunkMode::Binary);
            return chunk.into_function();
        }
        let name = format!("={}", position::PRELUDE);
        let function = lua.load(self.source).set_name(name).into_function()?;
        self.bytecode.get_or_init(|| function.dump(false));
        Ok(function)
    }
}

/// A request from a running script to its host.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum HostRequest {
    /// Runs a command and returns its reply.
    Call(Vec<Bytes>),
    /// Checks whether the client may run a command. The reply is 1 or 0.
    MayCall(Vec<Bytes>),
}

/// Runs a script and returns the reply for its client. Each `redis.call` invokes `ask`, and the
/// script receives its result.
///
/// Blocks the calling thread until the script ends.
pub fn run(
    script: &Script,
    keys: &[Bytes],
    args: &[Bytes],
    stop: &Stop,
    ask: impl FnMut(HostRequest) -> BytesFrame,
) -> BytesFrame {
    let reply = limits::with_interpreter_stack(|| evaluate(script, keys, args, stop, ask));
    reply.unwrap_or_else(|failed| {
        let why = match stop.why() {
            Some(why) => why.to_owned(),
            None => format!("ERR {failed}"),
        };
        convert::error(why.as_bytes())
    })
}

/// Checks that a script compiles within the memory limit and within a second.
///
/// # Errors
///
/// Returns the error reply for the client if the shebang is invalid or compilation fails.
pub fn check(script: &Script) -> std::result::Result<(), String> {
    script.flags()?;
    let deadline = Instant::now() + CHECK_TIMEOUT;
    let is_in_time = || {
        if Instant::now() < deadline {
            return Ok(());
        }
        Err(mlua::Error::runtime("it took longer than 1 second"))
    };
    let why = limits::with_interpreter_stack(|| {
        let lua = limits::interpreter(StdLib::NONE, &Stop::default())?;
        let compiled = compile_script(&lua, script, is_in_time)?;
        Ok(compiled.err().map(|why| why.to_string_lossy()))
    });
    match why {
        Ok(None) => Ok(()),
        Ok(Some(why)) | Err(mlua::Error::RuntimeError(why)) => Err(compile_error(&why)),
        Err(other) => Err(compile_error(&other.to_string())),
    }
}

fn compile_script(lua: &Lua, script: &Script, check: impl Fn() -> Result<()>) -> Result<Compiled> {
    let name = format!("={}", position::SCRIPT);
    compile(lua, shebang::code(&script.text), name.as_bytes(), check)
}

/// Formats the error reply for a script that does not compile.
fn compile_error(why: &str) -> String {
    format!("ERR Error compiling script (new function): {why}")
}

fn evaluate(
    script: &Script,
    keys: &[Bytes],
    args: &[Bytes],
    stop: &Stop,
    mut ask: impl FnMut(HostRequest) -> BytesFrame,
) -> Result<BytesFrame> {
    let libraries = StdLib::TABLE | StdLib::STRING | StdLib::MATH | StdLib::OS;
    let lua = limits::interpreter(libraries, stop)?;
    if !script.text.contains(&b'\n') {
        lua.set_app_data(SingleLine);
    }
    let compiled = match compile_script(&lua, script, || stop.check())? {
        Ok(compiled) => compiled,
        Err(why) => {
            return Ok(convert::error(
                compile_error(&why.to_string_lossy()).as_bytes(),
            ));
        }
    };
    let mut answer = |lua: &Lua, args: Table, is_call: bool| {
        stop.check()?;
        let args = convert::arguments(&args, stop)?;
        let question = if is_call {
            HostRequest::Call(args)
        } else {
            HostRequest::MayCall(args)
        };
        convert::to_lua(lua, &ask(question))
    };
    lua.scope(|scope| {
        let host = host(&lua)?;
        let ask = scope.create_function_mut(|lua, (args, is_call)| {
            fallible::outcome(lua, answer(lua, args, is_call))
        })?;
        host.raw_set("ask", ask)?;
        let enter: Function = PRELUDE.load(&lua)?.call((host, STANDARD.load(&lua)?))?;
        let strings = |of: &[Bytes]| lua.create_sequence_from(of.iter().map(|it| Text(it)));
        let (keys, args) = (strings(keys)?, strings(args)?);
        limits::enforce(&lua, stop)?;
        let ended: Result<(bool, Value)> = enter.call((compiled, keys, args));
        lua.remove_global_hook();
        match ended? {
            (true, value) => convert::from_lua(&value, stop),
            (false, error) => Ok(failure(script, &error, stop)),
        }
    })
}

/// Bytes that convert to a Lua string.
struct Text<'a>(&'a [u8]);

impl mlua::IntoLua for Text<'_> {
    fn into_lua(self, lua: &Lua) -> Result<Value> {
        lua.create_string(self.0).map(Value::String)
    }
}

/// Returns the host functions for the prelude, except `ask`.
fn host(lua: &Lua) -> Result<Table> {
    let host = lua.create_table()?;
    host.raw_set("version", REDIS_VERSION)?;
    host.raw_set("memory", limits::MEMORY)?;
    host.raw_set("bit", bits::library(lua)?)?;
    host.raw_set("message_pack", message_pack::library(lua)?)?;
    host.raw_set("strings", strings::library(lua)?)?;
    host.raw_set("structs", structs::library(lua)?)?;
    let cjson = |lua: &Lua, ()| json::library(lua);
    host.raw_set("cjson", fallible::function(lua, cjson)?)?;
    host.raw_set("compile", fallible::function(lua, load_string)?)?;
    let sha1hex = |_: &Lua, text: LuaString| Ok(Digest::of(&text.as_bytes()).to_string());
    host.raw_set("sha1hex", fallible::function(lua, sha1hex)?)?;
    let to_int = |_: &Lua, number: f64| Ok(arguments::truncate(number) as i32);
    host.raw_set("to_int", fallible::function(lua, to_int)?)?;
    let locate = |lua: &Lua, (why, name): (LuaString, String)| {
        Ok(position::locate(lua, &why.to_string_lossy(), Some(&name)))
    };
    host.raw_set("locate", fallible::function(lua, locate)?)?;
    let line = lua.create_function(|lua, ()| Ok(position::line(lua)))?;
    host.raw_set("line", line)?;
    Ok(host)
}

/// `loadstring(text, name)`.
fn load_string(lua: &Lua, args: MultiValue) -> Result<MultiValue> {
    let (stop, args) = (Stop::of(lua), Arguments::new(lua, "loadstring", args));
    let text = args.string(1)?.as_bytes();
    let name = args.string(if args.get(2).is_nil() { 1 } else { 2 })?;
    match compile(lua, &text, &name.as_bytes(), || stop.check())? {
        Ok(function) => function.into_lua_multi(lua),
        Err(why) => (Value::Nil, why).into_lua_multi(lua),
    }
}

/// Builds the reply for a script that raised an error.
fn failure(script: &Script, failed: &Value, stop: &Stop) -> BytesFrame {
    if let Some(why) = stop.why() {
        return convert::error(why.as_bytes());
    }
    let Value::Table(failed) = failed else {
        // The error handler ran out of memory before it could build its table.
        let why = failed.to_string().unwrap_or_default();
        return convert::error(format!("ERR {why}").as_bytes());
    };
    let text = failed
        .raw_get::<LuaString>("err")
        .map(|it| it.as_bytes().to_vec());
    let mut text = text.unwrap_or_default();
    text.extend_from_slice(format!(" script: {}", script.digest).as_bytes());
    if let Ok(Some(line)) = failed.raw_get::<Option<usize>>("line") {
        text.extend_from_slice(format!(", on @{}:{line}", position::SCRIPT).as_bytes());
    }
    text.push(b'.');
    convert::error(&text)
}

#[cfg(test)]
mod tests {
    use std::thread;

    use super::*;

    fn eval(text: &str) -> BytesFrame {
        let echo = |question| match question {
            HostRequest::Call(args) if args == ["FAIL"] => {
                BytesFrame::Error("WRONG it failed".into())
            }
            HostRequest::Call(args) if args == ["NONE"] => BytesFrame::Null,
            HostRequest::Call(args) => {
                BytesFrame::Array(args.into_iter().map(BytesFrame::BulkString).collect())
            }
            HostRequest::MayCall(args) => match &args[0][..] {
                b"GET" => BytesFrame::Integer(1),
                b"SET" => BytesFrame::Integer(0),
                _ => BytesFrame::Error("ERR there is no such command".into()),
            },
        };
        let (script, keys) = (Script::new(text.to_owned().into()), ["k".into()]);
        run(
            &script,
            &keys,
            &["a".into(), "b".into()],
            &Stop::default(),
            echo,
        )
    }

    fn text(text: &str) -> BytesFrame {
        BytesFrame::BulkString(text.to_owned().into())
    }

    fn refused(script: &str) -> String {
        match eval(script) {
            BytesFrame::Error(text) => text.to_string(),
            other => panic!("{script}: {other:?}"),
        }
    }

    #[test]
    fn lua_values_convert_to_replies_as_in_redis() {
        use BytesFrame::{Array, Integer, Null, SimpleString};
        for (script, reply) in [
            ("return 3.99", Integer(3)),
            ("return -3.99", Integer(-3)),
            ("return true", Integer(1)),
            ("return false", Null),
            ("return", Null),
            (
                "return {1, 'a', {2}, nil, 4}",
                Array(vec![Integer(1), text("a"), Array(vec![Integer(2)])]),
            ),
            ("return {ok='fine'}", SimpleString("fine".into())),
            (
                "return redis.status_reply('fine')",
                SimpleString("fine".into()),
            ),
            (
                "return {KEYS[1], ARGV[2], #ARGV}",
                Array(vec![text("k"), text("b"), Integer(2)]),
            ),
            (
                "return redis.call('a', 1, 1.5)",
                Array(vec![text("a"), text("1"), text("1.5")]),
            ),
            ("return redis.call('NONE') == false", Integer(1)),
            ("return redis.pcall('FAIL').err", text("WRONG it failed")),
            (
                "return redis.sha1hex('')",
                text("da39a3ee5e6b4b0d3255bfef95601890afd80709"),
            ),
            (
                "return cjson.encode({a=1, b={1,2}})",
                text(r#"{"a":1,"b":[1,2]}"#),
            ),
            (
                "return cjson.decode('{\"a\":[1,null]}').a[2] == cjson.null",
                Integer(1),
            ),
            (
                "return {bit.band(255, 15), bit.tohex(-1, 4)}",
                Array(vec![Integer(15), text("ffff")]),
            ),
            ("return loadstring('return 1 + 1')()", Integer(2)),
            ("return redis.REDIS_VERSION", text(REDIS_VERSION)),
            ("return redis.REDIS_VERSION_NUM", Integer(0x0007_0400)),
            ("return redis.acl_check_cmd('GET', 'a')", Integer(1)),
            ("return redis.acl_check_cmd('SET', 'a')", Null),
            (
                "return {struct.unpack('>I2c0s', struct.pack('>I2c0s', 3, 'abc', 'de'))}",
                Array(vec![text("abc"), text("de"), Integer(9)]),
            ),
            (
                "return #{pcall(cmsgpack.unpack, ('a'):rep(100))}",
                Integer(101),
            ),
            (
                "return cmsgpack.pack({1, 'a'}, {a=false}, -1)",
                BytesFrame::BulkString((&b"\x92\x01\xa1a\x81\xa1a\xc2\xff"[..]).into()),
            ),
            (
                "return {cmsgpack.unpack('\\146\\001\\161a\\255')}",
                Array(vec![Array(vec![Integer(1), text("a")]), Integer(-1)]),
            ),
        ] {
            assert_eq!(eval(script), reply, "{script}");
        }
    }

    #[test]
    fn acl_check_of_an_invalid_command_is_an_error() {
        let why = refused("return redis.acl_check_cmd('NOSUCH')");
        assert!(
            why.starts_with("ERR there is no such command script: "),
            "{why}"
        );
        let why = refused("return redis.acl_check_cmd()");
        assert!(why.contains("at least one argument"), "{why}");
    }

    #[test]
    fn scripts_cannot_escape_the_sandbox() {
        for name in [
            "io", "debug", "require", "package", "dofile", "loadfile", "print", "load",
        ] {
            let why = refused(&format!("return {name}"));
            assert!(why.contains("nonexistent global variable"), "{name}: {why}");
        }
        for script in [
            "os.exit()",
            "os.execute('true')",
            "return loadstring(string.dump(function() end))()",
            "x = 1",
            "getmetatable('').__index = nil",
        ] {
            refused(script);
        }
    }

    #[test]
    fn errors_name_the_script_and_line() {
        let digest = |text: &'static str| Script::new(text.into()).digest;
        let script = "\nredis.call('FAIL')";
        let expected = format!(
            "WRONG it failed script: {}, on @user_script:2.",
            digest(script)
        );
        assert_eq!(refused(script), expected);
        assert_eq!(refused("return redis.pcall('FAIL')"), "WRONG it failed");
        assert!(
            refused("return (")
                .starts_with("ERR Error compiling script (new function): user_script:1:")
        );
    }

    #[test]
    fn memory_is_limited_and_loops_can_be_stopped() {
        assert!(
            refused("local t = {} while true do t[#t+1] = string.rep('x', 1e6) .. #t end")
                .contains("memory")
        );
        for text in [
            "while true do end",
            "while true do pcall(function() while true do end end) end",
            "coroutine.wrap(function() while true do end end)()",
        ] {
            let stop = Stop::default();
            let stopping = stop.clone();
            let other = thread::spawn(move || {
                thread::sleep(Duration::from_millis(20));
                stopping.now("ERR enough");
            });
            let ended = run(&Script::new(text.into()), &[], &[], &stop, |_| {
                BytesFrame::Null
            });
            assert_eq!(ended, BytesFrame::Error("ERR enough".into()), "{text}");
            other.join().unwrap();
        }
    }

    #[test]
    fn script_output_is_bounded() {
        let many = "local text, t = string.rep('x', 1e6), {} for i = 1, 1e5 do t[i] = text end ";
        for script in [
            "return t",
            "return cjson.encode(t)",
            "return redis.call(unpack(t, 1, 100))",
            "return cmsgpack.pack(t)",
            "return struct.pack(('s'):rep(100), unpack(t, 1, 100))",
        ] {
            let why = refused(&format!("{many}{script}"));
            assert!(why.contains("64 MiB limit"), "{script}: {why}");
        }
        refused("local t = {} for _ = 1, 90 do t = {t, t} end return t");
    }

    #[test]
    fn reply_nesting_is_limited() {
        for script in [
            "local t = {} for _ = 1, 1000 do t = {t} end return t",
            "local t = {} t[1] = t return t",
        ] {
            let (mut answer, mut depth) = (eval(script), 0);
            while let BytesFrame::Array(mut items) = answer {
                answer = items.pop().expect("each level has one item");
                depth += 1;
            }
            assert_eq!(depth, 100);
            assert_eq!(
                answer,
                BytesFrame::Error("ERR reached lua stack limit".into())
            );
        }
    }
}
