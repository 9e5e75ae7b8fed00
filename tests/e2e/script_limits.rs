//! Scripts that used to crash the interpreter's C code leave the proxy running.
//!
//! `crates/protocols/script` tests these too, but some faults exist only in optimized code.

use redis::{RedisResult, Value};

use crate::cluster::Cluster;

#[tokio::test]
async fn hostile_scripts_fail_without_crashing() {
    let cluster = Cluster::start(|up| up.nodes(3).code(2, 1)).await;
    let mut redis = cluster.redis().await;
    for (script, expected) in [
        (
            "return ('a'):rep(3e5):find(('a?'):rep(3e5))",
            "pattern too complex",
        ),
        ("return unpack({1}, 0, 2^31 - 1)", "too many results"),
        (
            "local function f() table.sort({1, 2}, f) end f()",
            "stack overflow",
        ),
        (
            "local t = {} t[1] = t return cjson.encode(t)",
            "excessive nesting",
        ),
        (
            "return cmsgpack.unpack(('\\145'):rep(1e5))",
            "lua stack limit",
        ),
    ] {
        let mut eval = redis::cmd("EVAL");
        let reply: RedisResult<Value> = eval.arg(script).arg(0).query_async(&mut redis).await;
        let error = reply.unwrap_err().to_string();
        assert!(error.contains(expected), "{script}: {error}");
    }
    let pong: String = redis::cmd("PING").query_async(&mut redis).await.unwrap();
    assert_eq!(pong, "PONG");
}
