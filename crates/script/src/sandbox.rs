//! One run of a script, in an interpreter of its own.

use bytes::Bytes;
use mlua::{
    Function, HookTriggers, Lua, LuaOptions, LuaString, Result, StdLib, Table, Value, VmState,
    chunk::ChunkMode,
};
use redis_protocol::resp2::types::BytesFrame;

use crate::{
    bits, convert, json, message_pack,
    script::{Digest, Script},
    shebang,
    stop::Stop,
    structs,
};

/// The version of Redis whose commands and texts all clients find, and scripts among them; they
/// decide by it what they may send.
pub const REDIS_VERSION: &str = "7.4.0";

/// What the interpreter runs before a script: it makes the world that the script sees.
const PRELUDE: &str = include_str!("prelude.lua");

/// How errors call a script.
const NAME: &str = "user_script";

/// After so many instructions it is looked whether the script is to end.
const LOOK: u32 = 10_000;

/// Bytes that the interpreter may take.
const MEMORY: usize = 64 << 20;

/// What a script asks of who runs it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Question {
    /// The reply to a command.
    Call(Vec<Bytes>),
    /// Whether its client may run a command: 1 or 0.
    MayCall(Vec<Bytes>),
}

/// Runs a script, and returns what its client is replied. Each `redis.call` is a question to `ask`,
/// whose answer the script sees.
///
/// It takes its thread until the script ends.
pub fn run(
    script: &Script,
    keys: &[Bytes],
    args: &[Bytes],
    stop: &Stop,
    ask: impl FnMut(Question) -> BytesFrame,
) -> BytesFrame {
    evaluate(script, keys, args, stop, ask).unwrap_or_else(|failed| {
        let why = match stop.why() {
            Some(why) => why.to_owned(),
            None => format!("ERR {failed}"),
        };
        convert::error(why.as_bytes())
    })
}

/// Whether a script can be compiled.
///
/// # Errors
///
/// The error that its client gets if not.
pub fn check(script: &Script) -> std::result::Result<(), String> {
    script.flags()?;
    let lua = Lua::new_with(StdLib::NONE, LuaOptions::new());
    let compiled = lua.and_then(|lua| compile(&lua, script).map(drop));
    compiled.map_err(|failed| uncompiled(&failed))
}

fn compile(lua: &Lua, script: &Script) -> Result<Function> {
    let chunk = lua
        .load(shebang::code(&script.text))
        .set_name(format!("={NAME}"));
    chunk.set_mode(ChunkMode::Text).into_function()
}

/// The error that a client gets whose script cannot be compiled.
fn uncompiled(failed: &mlua::Error) -> String {
    let why = match failed {
        mlua::Error::SyntaxError { message, .. } => message.clone(),
        other => other.to_string(),
    };
    format!("ERR Error compiling script (new function): {why}")
}

fn evaluate(
    script: &Script,
    keys: &[Bytes],
    args: &[Bytes],
    stop: &Stop,
    mut ask: impl FnMut(Question) -> BytesFrame,
) -> Result<BytesFrame> {
    let libraries = StdLib::TABLE | StdLib::STRING | StdLib::MATH | StdLib::OS;
    let lua = Lua::new_with(libraries, LuaOptions::new())?;
    lua.set_memory_limit(MEMORY)?;
    let compiled = match compile(&lua, script) {
        Ok(compiled) => compiled,
        Err(failed) => return Ok(convert::error(uncompiled(&failed).as_bytes())),
    };
    end_at(&lua, stop, LOOK)?;
    lua.scope(|scope| {
        let host = host(&lua)?;
        let ask = scope.create_function_mut(|lua, (args, is_call): (Table, bool)| {
            if let Some(why) = stop.why() {
                return Err(mlua::Error::runtime(why));
            }
            let args = convert::arguments(&args)?;
            let question = if is_call {
                Question::Call(args)
            } else {
                Question::MayCall(args)
            };
            convert::to_lua(lua, &ask(question))
        })?;
        host.raw_set("ask", ask)?;
        let enter: Function = lua.load(PRELUDE).set_name("=prelude").call(host)?;
        let strings = |of: &[Bytes]| lua.create_sequence_from(of.iter().map(|it| Text(it)));
        let (is_done, value): (bool, Value) =
            enter.call((compiled, strings(keys)?, strings(args)?))?;
        if is_done {
            return convert::from_lua(&value);
        }
        Ok(failure(script, &value, stop))
    })
}

/// Bytes as a Lua string.
struct Text<'a>(&'a [u8]);

impl mlua::IntoLua for Text<'_> {
    fn into_lua(self, lua: &Lua) -> Result<Value> {
        lua.create_string(self.0).map(Value::String)
    }
}

/// Ends the script when it is to end: then each instruction fails, or it could catch the error and
/// go on.
fn end_at(lua: &Lua, stop: &Stop, every: u32) -> Result<()> {
    let stop = stop.clone();
    let triggers = HookTriggers::new().every_nth_instruction(every);
    lua.set_global_hook(triggers, move |lua, _| match stop.why() {
        None => Ok(VmState::Continue),
        Some(why) => {
            if every > 1 {
                end_at(lua, &stop, 1)?;
            }
            Err(mlua::Error::runtime(why))
        }
    })
}

/// What the prelude needs, but for `call`.
fn host(lua: &Lua) -> Result<Table> {
    let host = lua.create_table()?;
    host.raw_set("version", REDIS_VERSION)?;
    host.raw_set("cjson", lua.create_function(|lua, ()| json::library(lua))?)?;
    host.raw_set("bit", bits::library(lua)?)?;
    host.raw_set("message_pack", message_pack::library(lua)?)?;
    host.raw_set("structs", structs::library(lua)?)?;
    let sha1hex = |_: &Lua, text: LuaString| Ok(Digest::of(&text.as_bytes()).to_string());
    host.raw_set("sha1hex", lua.create_function(sha1hex)?)?;
    host.raw_set("log", lua.create_function(|_, ()| Ok(()))?)?;
    host.raw_set("line", lua.create_function(|lua, ()| Ok(line(lua)))?)?;
    Ok(host)
}

/// The line of the script that is being run.
fn line(lua: &Lua) -> Option<usize> {
    (0..)
        .map_while(|level| {
            lua.inspect_stack(level, |debug| {
                let is_script = debug.source().short_src.as_deref() == Some(NAME);
                is_script.then(|| debug.current_line()).flatten()
            })
        })
        .flatten()
        .next()
}

/// What is replied if a script ends with an error.
fn failure(script: &Script, failed: &Value, stop: &Stop) -> BytesFrame {
    if let Some(why) = stop.why() {
        return convert::error(why.as_bytes());
    }
    let Value::Table(failed) = failed else {
        // Out of memory: there was none to explain it with.
        let why = failed.to_string().unwrap_or_default();
        return convert::error(format!("ERR {why}").as_bytes());
    };
    let text = failed
        .raw_get::<LuaString>("err")
        .map(|it| it.as_bytes().to_vec());
    let mut text = text.unwrap_or_default();
    text.extend_from_slice(format!(" script: {}", script.digest).as_bytes());
    // What was called last by a `return` has taken the place of the script.
    let only_line = (!script.text.contains(&b'\n')).then_some(1);
    let line = failed.raw_get::<Option<usize>>("line").ok().flatten();
    if let Some(line) = line.or(only_line) {
        text.extend_from_slice(format!(", on @{NAME}:{line}").as_bytes());
    }
    text.push(b'.');
    convert::error(&text)
}

#[cfg(test)]
mod tests {
    use std::{thread, time::Duration};

    use super::*;

    fn eval(text: &str) -> BytesFrame {
        let echo = |question| match question {
            Question::Call(args) if args == ["FAIL"] => BytesFrame::Error("WRONG it failed".into()),
            Question::Call(args) if args == ["NONE"] => BytesFrame::Null,
            Question::Call(args) => {
                BytesFrame::Array(args.into_iter().map(BytesFrame::BulkString).collect())
            }
            Question::MayCall(args) => match &args[0][..] {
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
    fn lua_values_are_replied_as_redis_does() {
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
    fn what_is_no_command_is_nothing_that_a_client_may_or_may_not_do() {
        let why = refused("return redis.acl_check_cmd('NOSUCH')");
        assert!(
            why.starts_with("ERR there is no such command script: "),
            "{why}"
        );
        let why = refused("return redis.acl_check_cmd()");
        assert!(why.contains("at least one argument"), "{why}");
    }

    #[test]
    fn a_script_reaches_nothing_but_what_it_is_given() {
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
    fn errors_tell_the_script_and_its_line() {
        let digest = |text: &'static str| Script::new(text.into()).digest;
        let script = "\nredis.call('FAIL')";
        let told = format!(
            "WRONG it failed script: {}, on @user_script:2.",
            digest(script)
        );
        assert_eq!(refused(script), told);
        assert_eq!(refused("return redis.pcall('FAIL')"), "WRONG it failed");
        assert!(
            refused("return (")
                .starts_with("ERR Error compiling script (new function): user_script:1:")
        );
    }

    #[test]
    fn a_script_cannot_take_all_memory_nor_go_on_for_ever() {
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
    fn what_leaves_a_script_is_bounded() {
        let many = "local text, t = string.rep('x', 1e6), {} for i = 1, 1e5 do t[i] = text end ";
        for script in [
            "return t",
            "return cjson.encode(t)",
            "return redis.call(unpack(t, 1, 100))",
            "return cmsgpack.pack(t)",
            "return struct.pack(('s'):rep(100), unpack(t, 1, 100))",
        ] {
            let why = refused(&format!("{many}{script}"));
            assert!(why.contains("64 MiB at most"), "{script}: {why}");
        }
        refused("local t = {} for _ = 1, 90 do t = {t, t} end return t");
    }

    #[test]
    fn an_answer_ends_with_an_error_where_it_is_deeper_than_a_client_bears() {
        for script in [
            "local t = {} for _ = 1, 1000 do t = {t} end return t",
            "local t = {} t[1] = t return t",
        ] {
            let (mut answer, mut depth) = (eval(script), 0);
            while let BytesFrame::Array(mut items) = answer {
                answer = items.pop().expect("each holds one");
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
