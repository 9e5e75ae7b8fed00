//! Compares `cjson`, `cmsgpack` and `struct` with those of a real Redis.

use std::{
    cell::RefCell,
    env, fs,
    io::{BufRead, BufReader, Read, Write},
    os::unix::net::UnixStream,
    process::{self, Child, Command, Stdio},
    thread,
};

use bytes::{Bytes, BytesMut};
use infinicache_script::{Script, Stop, run};
use proptest::{prelude::*, test_runner::TestRunner};
use redis_protocol::resp2::{decode::decode_bytes_mut, types::BytesFrame};

/// A Redis server process that is killed on drop.
struct Redis {
    process: Child,
    socket: UnixStream,
}

impl Redis {
    fn start() -> Self {
        let name = format!(
            "infinicache-redis-{}-{:?}",
            process::id(),
            thread::current().id()
        );
        let path = env::temp_dir().join(name);
        let mut process = Command::new("redis-server")
            .args(["--port", "0", "--save", "", "--appendonly", "no"])
            .arg("--unixsocket")
            .arg(&path)
            .stdout(Stdio::piped())
            .spawn()
            .expect("redis-server");
        let mut lines = BufReader::new(process.stdout.take().unwrap()).lines();
        let is_ready = lines.any(|line| line.unwrap().to_lowercase().contains("ready to accept"));
        assert!(is_ready, "redis-server exited: {:?}", process.wait());
        let socket = UnixStream::connect(&path).unwrap();
        fs::remove_file(path).unwrap();
        Self { process, socket }
    }

    fn eval(&mut self, script: &str, args: &[Bytes]) -> BytesFrame {
        let all = [&b"EVAL"[..], script.as_bytes(), b"0"].into_iter();
        let all = all.chain(args.iter().map(|arg| &arg[..]));
        let mut request = format!("*{}\r\n", 3 + args.len()).into_bytes();
        for arg in all {
            request.extend(format!("${}\r\n", arg.len()).into_bytes());
            request.extend([arg, b"\r\n"].concat());
        }
        self.socket.write_all(&request).unwrap();
        let (mut received, mut piece) = (BytesMut::new(), [0; 4096]);
        loop {
            if let Some((reply, ..)) = decode_bytes_mut(&mut received).unwrap() {
                return reply;
            }
            let count = self.socket.read(&mut piece).unwrap();
            assert_ne!(count, 0);
            received.extend_from_slice(&piece[..count]);
        }
    }
}

impl Drop for Redis {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

/// Runs a script with generated arguments in the sandbox and in Redis, and compares the replies.
fn compare(script: &str, args: impl Strategy<Value = Vec<Vec<u8>>>) {
    let redis = RefCell::new(Redis::start());
    let ours = Script::new(script.to_owned().into());
    let compared = TestRunner::deterministic().run(&args, |args| {
        let args: Vec<Bytes> = args.into_iter().map(Bytes::from).collect();
        let ours = run(&ours, &[], &args, &Stop::default(), |_| BytesFrame::Null);
        prop_assert_eq!(ours, redis.borrow_mut().eval(script, &args));
        Ok(())
    });
    compared.unwrap();
}

/// Generates Lua value literals.
fn values() -> impl Strategy<Value = String> {
    let number = prop_oneof![any::<i8>().prop_map(i64::from), -(1_i64 << 53)..1 << 53];
    let escaped = |text: Vec<u8>| {
        text.iter()
            .map(|it| format!("\\{it:03}"))
            .collect::<String>()
    };
    let value = prop_oneof![
        Just("nil".to_owned()),
        any::<bool>().prop_map(|it| it.to_string()),
        number.prop_map(|it| it.to_string()),
        any::<f32>().prop_map(|it| format!("{:e}", it.clamp(-1e30, 1e30))),
        (-1e300..1e300).prop_map(|it: f64| format!("{it:e}")),
        prop::collection::vec(any::<u8>(), 0..40).prop_map(move |it| format!("'{}'", escaped(it))),
        (0..70_000_usize).prop_map(|it| format!("('x'):rep({it})")),
    ];
    value.prop_recursive(20, 60, 4, |value| {
        let items = prop::collection::vec(value.clone(), 0..20);
        prop_oneof![
            items.prop_map(|items| format!("{{{}}}", items.join(","))),
            value.prop_map(|value| format!("{{a={value}}}")),
            value_at(),
        ]
    })
}

/// Generates a table with a single integer key, which usually is not an array.
fn value_at() -> impl Strategy<Value = String> {
    (-3..4).prop_map(|place| format!("{{[{place}]=1}}"))
}

#[test]
#[ignore = "needs redis-server"]
fn cmsgpack_pack_matches_redis() {
    let values = values().prop_map(|values| vec![format!("return {values}").into_bytes()]);
    compare("return cmsgpack.pack(loadstring(ARGV[1])())", values);
}

#[test]
#[ignore = "needs redis-server"]
fn cjson_encode_matches_redis() {
    let values = values().prop_map(|values| vec![format!("return {values}").into_bytes()]);
    compare(
        "local is_written, text = pcall(cjson.encode, loadstring(ARGV[1])()) \
        return is_written and text",
        values,
    );
}

#[test]
#[ignore = "needs redis-server"]
fn cjson_decode_matches_redis() {
    let token = r#"[{}\[\]:, ]|true|null|-?[0-9]{1,3}(\.[0-9]{1,20})?(e-?[0-9]{1,2})?|[+-]?(nan|Inf|infinity|0x[0-9a-f]{0,3}(\.8)?(p-?[0-9])?|[.e0-9+-]{1,5})|"([a-z/ ]|\\[bntr/u"\\]|\\u00[0-9a-f]{2}|\\ud83d\\ude0[0-9])*""#;
    let texts = prop::collection::vec(token, 1..6).prop_map(|tokens| tokens.concat());
    let texts = prop_oneof![
        texts.clone().prop_map(|text| text.into_bytes()),
        texts
            .clone()
            .prop_map(|text| format!("[{text}]").into_bytes()),
        texts.prop_map(|text| format!("{{\"a\":{text}}}").into_bytes()),
    ];
    let script = "local is_read, value = pcall(cjson.decode, ARGV[1]) \
        if not is_read then return value end \
        local is_written, text = pcall(cjson.encode, value) \
        return text";
    compare(script, texts.prop_map(|text| vec![text]));
}

#[test]
#[ignore = "needs redis-server"]
fn cjson_settings_match_redis() {
    let settings = "[01] [0-3] (1?[0-9]) [1-6] ([1-9]|1[0-4]) (off|on|null) (off|on) [1-6]";
    let invalid = prop::sample::select(vec!["0/0", "1/0", "-1/0", "{[12]=1}", "1"]);
    let args = (values(), invalid, settings).prop_map(|(values, invalid, settings)| {
        let values = format!("return {{{values},{invalid}}}");
        let settings = settings.split(' ').map(|it| it.as_bytes().to_vec());
        std::iter::once(values.into_bytes())
            .chain(settings)
            .collect()
    });
    let script = "local json = cjson.new() \
        local settings = {json.encode_sparse_array(ARGV[2] == '1', ARGV[3], ARGV[4])} \
        settings[4] = json.encode_max_depth(ARGV[5]) \
        settings[5] = json.encode_number_precision(ARGV[6]) \
        settings[6] = json.encode_invalid_numbers(ARGV[7]) \
        settings[7] = json.decode_invalid_numbers(ARGV[8]) \
        settings[8] = json.decode_max_depth(ARGV[9]) \
        for place = 1, #settings do settings[place] = tostring(settings[place]) end \
        local is_written, text = pcall(json.encode, loadstring(ARGV[1])()) \
        if not is_written then return {settings, text} end \
        local is_read, value = pcall(json.decode, text) \
        return {settings, text, is_read and 'read' or value}";
    compare(script, args);
}

#[test]
#[ignore = "needs redis-server"]
fn cmsgpack_unpack_matches_redis() {
    let kinds = prop_oneof![any::<u8>(), 0x80..0xe0_u8, Just(1)];
    let bytes = prop::collection::vec(kinds, 1..20).prop_map(|bytes| vec![bytes]);
    // The order of a map that has a table as a key depends on that table's address.
    let script = "local read = {pcall(cmsgpack.unpack, ARGV[1])} \
        if not read[1] then return 'refused' end \
        local function has_table_key(value) \
            for key, inner in pairs(type(value) == 'table' and value or {}) do \
                if type(key) == 'table' or has_table_key(inner) then return true end \
            end \
        end \
        local packed = cmsgpack.pack(unpack(read)) \
        return {#read, has_table_key(read) and #packed or packed, cmsgpack.unpack_one(ARGV[1]), \
        (cmsgpack.unpack_limit(ARGV[1], 2, 1))}";
    compare(script, bytes);
}

#[test]
#[ignore = "needs redis-server"]
fn struct_pack_matches_redis() {
    let item = "[bBhHlLTxfds ]|[iI][1-8]|[iI]|c[0-3]|c|[<>]|!|![1248]|![03]|i99";
    let format = prop::collection::vec(item, 0..8).prop_map(|items| items.concat().into_bytes());
    let number = (-1_000_000_000..1_000_000_000_i64).prop_map(|it| it.to_string().into_bytes());
    let args = (format, prop::collection::vec(number, 8)).prop_map(|(format, numbers)| {
        let mut args = vec![format];
        args.extend(numbers);
        args
    });
    let script = "local is_packed, packed = pcall(struct.pack, unpack(ARGV)) \
        local is_known, size = pcall(struct.size, ARGV[1]) \
        if not is_packed then return {'refused', is_known and size} end \
        local read = {pcall(struct.unpack, ARGV[1], packed)} \
        for place = 1, #read do read[place] = tostring(read[place]) end \
        return {packed, is_known and size, read[1] == 'true' and read}";
    compare(script, args);
}

#[test]
#[ignore = "needs redis-server"]
fn struct_unpack_matches_redis() {
    let item = "[bBhHlLTxfds]|[iI][1-8]|c[0-3]|[<>]|![1248]";
    // Skip floats as lengths: their conversion is undefined in C.
    let is_defined = |items: &Vec<String>| {
        let values = items.iter().filter(|item| !item.contains(['<', '>', '!']));
        let values = values.map(String::as_str).collect::<String>();
        !values.contains("fc0") && !values.contains("dc0")
    };
    let format = prop::collection::vec(item, 0..8)
        .prop_filter("a float as a length", is_defined)
        .prop_map(|items| items.concat().into_bytes());
    let bytes = prop::collection::vec(prop_oneof![0..4_u8, any::<u8>()], 0..40);
    let args = (format, bytes, "[0-9]")
        .prop_map(|(format, bytes, place)| vec![format, bytes, place.into_bytes()]);
    let script = "local read = {pcall(struct.unpack, ARGV[1], ARGV[2], ARGV[3])} \
        if not read[1] then return 'refused' end \
        for place = 1, #read do read[place] = string.format('%s', tostring(read[place])) end \
        return read";
    compare(script, args);
}
