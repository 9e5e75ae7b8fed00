//! Tests that miscellaneous commands reply as Redis does.

use redis::{AsyncCommands, SetExpiry, SetOptions, Value as Reply};

use crate::{
    cluster::{Cluster, dbsize, until},
    random::Random,
    values::Value,
};

#[tokio::test]
async fn getrange_bounds_match_redis() {
    let cluster = Cluster::start(|up| up.nodes(4).code(2, 1)).await;
    let mut redis = cluster.redis().await;
    let text = "This is a string";
    let () = redis.set("key", text).await.unwrap();
    for (start, end, part) in [
        (0, 3, "This"),
        (-3, -1, "ing"),
        (0, -1, text),
        (10, 100, "string"),
        (100, 200, ""),
        (5, 2, ""),
        (-100, 3, "This"),
        (-1, -5, ""),
    ] {
        let got: String = redis.getrange("key", start, end).await.unwrap();
        assert_eq!(got, part, "{start} to {end}");
    }
    assert_eq!(
        redis.getrange::<_, String>("none", 0, -1).await.unwrap(),
        ""
    );
}

#[tokio::test]
async fn pipelined_commands_reply_in_order() {
    let cluster = Cluster::start(|up| up.nodes(4).code(2, 1)).await;
    let mut redis = cluster.redis().await;
    let mut random = Random::new("pipeline");
    let mut pipe = redis::pipe();
    let mut expected = Vec::new();
    let mut current: [Option<Value>; 4] = [None; 4];
    for number in 0..100u32 {
        let key = random.below(4) as usize;
        let is = current[key];
        let reply = match random.below(6) {
            0 | 1 => {
                let value = Value::new(number, *random.pick(&[0, 100, 40_000, 200_000]));
                pipe.cmd("SET").arg(key).arg(value.bytes());
                current[key] = Some(value);
                Reply::Okay
            }
            2 => {
                pipe.cmd("GET").arg(key);
                is.map_or(Reply::Nil, |value| Reply::BulkString(value.bytes()))
            }
            3 => {
                pipe.cmd("STRLEN").arg(key);
                Reply::Int(is.map_or(0, |value| value.size as i64))
            }
            4 => {
                pipe.cmd("DEL").arg(key);
                current[key] = None;
                Reply::Int(is.is_some().into())
            }
            _ => {
                pipe.cmd("ECHO").arg(number);
                Reply::BulkString(number.to_string().into_bytes())
            }
        };
        expected.push(reply);
    }
    let replies: Vec<Reply> = pipe.query_async(&mut redis).await.unwrap();
    assert_eq!(replies.len(), 100);
    for (number, (reply, expected)) in replies.iter().zip(&expected).enumerate() {
        assert!(reply == expected, "reply {number}");
    }
}

#[tokio::test]
async fn exists_type_del_and_flushall() {
    let cluster = Cluster::start(|up| up.nodes(4).code(2, 1)).await;
    let mut redis = cluster.redis().await;
    for key in ["a", "b", "c", "d"] {
        let () = redis.set(key, key).await.unwrap();
    }
    assert_eq!(
        redis
            .exists::<_, u64>(&["a", "b", "a", "none"])
            .await
            .unwrap(),
        3
    );
    for (key, kind) in [("a", "string"), ("none", "none")] {
        let reply: String = redis::cmd("TYPE")
            .arg(key)
            .query_async(&mut redis)
            .await
            .unwrap();
        assert_eq!(reply, kind);
    }
    assert_eq!(dbsize(&mut redis).await, 4);
    assert_eq!(redis.del::<_, u64>(&["a", "none"]).await.unwrap(), 1);
    assert_eq!(redis.unlink::<_, u64>("b").await.unwrap(), 1);
    assert_eq!(dbsize(&mut redis).await, 2);
    let () = redis.flushall().await.unwrap();
    assert_eq!(dbsize(&mut redis).await, 0);
    assert_eq!(redis.get::<_, Option<String>>("c").await.unwrap(), None);
    let () = redis.set("c", "again").await.unwrap();
    assert_eq!(redis.get::<_, String>("c").await.unwrap(), "again");
}

#[tokio::test]
async fn info_has_the_fields_clients_use() {
    let cluster = Cluster::start(|up| up.nodes(4).code(2, 1)).await;
    let mut redis = cluster.redis().await;
    let options = SetOptions::default().with_expiration(SetExpiry::EX(1000));
    let () = redis.set_options("key", "value", options).await.unwrap();
    let () = redis.get("key").await.unwrap();
    let _: Option<String> = redis.get("none").await.unwrap();
    // Two nodes hold the value, but a slow one makes the write wake another.
    let info = until("INFO counts the nodes that are awake", async || {
        let info: redis::InfoDict = redis::cmd("INFO").query_async(&mut redis).await.unwrap();
        let awake = cluster.awake().await.len();
        assert!(awake >= 2, "{awake} nodes are awake");
        let active = info.get::<usize>("nodes_active");
        let asleep = info.get::<usize>("nodes_asleep");
        (active == Some(awake) && asleep == Some(4 - awake)).then_some(info)
    })
    .await;
    let field = |name: &str| info.get::<String>(name).unwrap_or_else(|| panic!("{name}"));
    for (name, value) in [
        ("redis_mode", "standalone"),
        ("role", "master"),
        ("loading", "0"),
        ("cluster_enabled", "0"),
        ("db0", "keys=1,expires=1,avg_ttl=0"),
        ("keyspace_hits", "1"),
        ("keyspace_misses", "1"),
        ("lost_keys", "0"),
    ] {
        assert_eq!(field(name), value, "{name}");
    }
    assert!(field("redis_version").starts_with('7'));
    let proxy = cluster.proxy().await;
    assert_eq!(field("process_id"), proxy.to_string());
    assert_eq!(field("tcp_port"), cluster.address().port().to_string());
    let (used, most) = (field("used_memory"), field("maxmemory"));
    let (used, most): (u64, u64) = (used.parse().unwrap(), most.parse().unwrap());
    assert!(0 < used && used < most, "{used} of {most}");
}

#[tokio::test]
async fn invalid_command_keeps_the_connection_open() {
    let cluster = Cluster::start(|up| up.nodes(4).code(2, 1)).await;
    let mut redis = cluster.redis().await;
    for line in [
        "LPUSH key value",
        "GET",
        "GET a b",
        "SET key",
        "STRLEN",
        "EXPIRE key soon",
    ] {
        let mut words = line.split(' ');
        let mut command = redis::cmd(words.next().unwrap());
        words.for_each(|word| {
            command.arg(word);
        });
        let refused = command.query_async::<Reply>(&mut redis).await.unwrap_err();
        assert_eq!(refused.code(), Some("ERR"), "{line}: {refused}");
    }
    let () = redis.set("key", "value").await.unwrap();
    assert_eq!(redis.get::<_, String>("key").await.unwrap(), "value");
}
