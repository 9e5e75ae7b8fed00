//! The commands of Redis 7.2 that this server does not implement.
//!
//! ACL rules may still name them, so an ACL file written for Redis loads unchanged. Their keys
//! matter only to `redis.acl_check_cmd` in scripts. The data comes from Redis's `COMMAND INFO`.

use super::key_spec::KeySpec;
use crate::table::{category::*, key_flags::Access};

const NO: Access = Access::NEITHER;
const R: Access = Access::READ;
const W: Access = Access::WRITE;
const RW: Access = Access::BOTH;

const fn at(access: Access, index: usize) -> KeySpec {
    KeySpec::Range(access, index, index as isize, 1)
}

const fn range(access: Access, first: usize, last: isize) -> KeySpec {
    KeySpec::Range(access, first, last, 1)
}

const fn counted(access: Access, index: usize) -> KeySpec {
    KeySpec::Counted(access, index, 1)
}

const fn any(access: Access) -> KeySpec {
    KeySpec::Any(access)
}

/// Categories, keys, and the space-separated names of the commands that have them.
#[rustfmt::skip]
pub(super) static UNSERVED: &[(Categories, &[KeySpec], &str)] = &[
    (READ | HASH | FAST, &[at(NO, 1)], "hexists hlen hstrlen"),
    (READ | HASH | FAST, &[at(R, 1)], "hget hmget"),
    (READ | HASH | SLOW, &[at(R, 1)], "hgetall hkeys hrandfield hscan hvals"),
    (WRITE | HASH | FAST, &[at(W, 1)], "hdel hmset hset hsetnx"),
    (WRITE | HASH | FAST, &[at(RW, 1)], "hincrby hincrbyfloat"),
    (READ | LIST | SLOW, &[at(R, 1)], "lindex lpos lrange"),
    (READ | LIST | FAST, &[at(NO, 1)], "llen"),
    (WRITE | LIST | SLOW | BLOCKING, &[at(RW, 1), at(W, 2)], "blmove brpoplpush"),
    (WRITE | LIST | SLOW | BLOCKING, &[counted(RW, 2)], "blmpop"),
    (WRITE | LIST | SLOW | BLOCKING, &[range(RW, 1, -2)], "blpop brpop"),
    (WRITE | LIST | SLOW, &[at(W, 1)], "linsert lrem lset ltrim"),
    (WRITE | LIST | SLOW, &[at(RW, 1), at(W, 2)], "lmove rpoplpush"),
    (WRITE | LIST | SLOW, &[counted(RW, 1)], "lmpop"),
    (WRITE | LIST | FAST, &[at(RW, 1)], "lpop rpop"),
    (WRITE | LIST | FAST, &[at(W, 1)], "lpush lpushx rpush rpushx"),
    (READ | SET | FAST, &[at(NO, 1)], "scard sismember"),
    (READ | SET | SLOW, &[range(R, 1, -1)], "sdiff sinter sunion"),
    (READ | SET | SLOW, &[counted(R, 1)], "sintercard"),
    (READ | SET | SLOW, &[at(R, 1)], "smembers srandmember sscan"),
    (READ | SET | FAST, &[at(R, 1)], "smismember"),
    (WRITE | SET | FAST, &[at(W, 1)], "sadd srem"),
    (WRITE | SET | SLOW, &[at(W, 1), range(R, 2, -1)], "sdiffstore sinterstore sunionstore"),
    (WRITE | SET | FAST, &[at(RW, 1), at(W, 2)], "smove"),
    (WRITE | SET | FAST, &[at(RW, 1)], "spop"),
    (READ | SORTEDSET | FAST, &[at(NO, 1)], "zcard"),
    (READ | SORTEDSET | FAST, &[at(R, 1)], "zcount zlexcount zmscore zrank zrevrank zscore"),
    (READ | SORTEDSET | SLOW, &[counted(R, 1)], "zdiff zinter zintercard zunion"),
    (READ | SORTEDSET | SLOW, &[at(R, 1)],
        "zrandmember zrange zrangebylex zrangebyscore zrevrange zrevrangebylex zrevrangebyscore \
         zscan"),
    (WRITE | SORTEDSET | SLOW | BLOCKING, &[counted(RW, 2)], "bzmpop"),
    (WRITE | SORTEDSET | FAST | BLOCKING, &[range(RW, 1, -2)], "bzpopmax bzpopmin"),
    (WRITE | SORTEDSET | FAST, &[at(W, 1)], "zadd zrem"),
    (WRITE | SORTEDSET | SLOW, &[at(W, 1), counted(R, 2)], "zdiffstore zinterstore zunionstore"),
    (WRITE | SORTEDSET | FAST, &[at(RW, 1)], "zincrby zpopmax zpopmin"),
    (WRITE | SORTEDSET | SLOW, &[counted(RW, 1)], "zmpop"),
    (WRITE | SORTEDSET | SLOW, &[at(W, 1), at(R, 2)], "zrangestore"),
    (WRITE | SORTEDSET | SLOW, &[at(W, 1)], "zremrangebylex zremrangebyrank zremrangebyscore"),
    (READ | GEO | SLOW, &[at(R, 1)],
        "geodist geohash geopos georadius_ro georadiusbymember_ro geosearch"),
    (WRITE | GEO | SLOW, &[at(W, 1)], "geoadd"),
    (WRITE | GEO | SLOW, &[at(R, 1), any(W)], "georadius georadiusbymember"),
    (WRITE | GEO | SLOW, &[at(W, 1), at(R, 2)], "geosearchstore"),
    (READ | HYPERLOGLOG | SLOW, &[range(R, 1, -1)], "pfcount"),
    (WRITE | HYPERLOGLOG | FAST, &[at(W, 1)], "pfadd"),
    (WRITE | HYPERLOGLOG | ADMIN | SLOW | DANGEROUS, &[at(R, 2)], "pfdebug"),
    (WRITE | HYPERLOGLOG | SLOW, &[at(RW, 1), range(R, 2, -1)], "pfmerge"),
    (HYPERLOGLOG | ADMIN | SLOW | DANGEROUS, &[], "pfselftest"),
    (READ | STREAM | SLOW, &[at(R, 2)], "xinfo|consumers xinfo|groups xinfo|stream"),
    (READ | STREAM | FAST, &[at(NO, 1)], "xlen"),
    (READ | STREAM | SLOW, &[at(R, 1)], "xpending xrange xrevrange"),
    (READ | STREAM | SLOW | BLOCKING, &[any(R)], "xread"),
    (WRITE | STREAM | FAST, &[at(W, 1)], "xack xadd xautoclaim xclaim xdel xsetid"),
    (WRITE | STREAM | SLOW, &[at(W, 2)],
        "xgroup|create xgroup|createconsumer xgroup|delconsumer xgroup|destroy xgroup|setid"),
    (STREAM | SLOW, &[], "xgroup|help xinfo|help"),
    (WRITE | STREAM | SLOW | BLOCKING, &[any(R)], "xreadgroup"),
    (WRITE | STREAM | SLOW, &[at(W, 1)], "xtrim"),
    (READ | FAST, &[], "lolwut"),
    (READ | SET | SORTEDSET | LIST | SLOW | DANGEROUS, &[at(R, 1), any(R)], "sort_ro"),
    (FAST | CONNECTION, &[], "asking"),
    (ADMIN | SLOW | DANGEROUS, &[],
        "bgrewriteaof bgsave cluster|addslots cluster|addslotsrange cluster|bumpepoch \
         cluster|count-failure-reports cluster|delslots cluster|delslotsrange cluster|failover \
         cluster|flushslots cluster|forget cluster|meet cluster|replicas cluster|replicate \
         cluster|reset cluster|saveconfig cluster|set-config-epoch cluster|setslot \
         cluster|slaves failover module|list module|load module|loadex module|unload psync \
         replconf replicaof save slaveof sync"),
    (SLOW, &[],
        "cluster|countkeysinslot cluster|getkeysinslot cluster|links module module|help xgroup \
         xinfo"),
    (KEYSPACE | WRITE | SLOW | DANGEROUS, &[at(RW, 3), any(RW)], "migrate"),
    (KEYSPACE | WRITE | SLOW | DANGEROUS, &[at(W, 1)], "restore-asking"),
    (WRITE | SET | SORTEDSET | LIST | SLOW | DANGEROUS, &[at(R, 1), any(RW)], "sort"),
    (SLOW | CONNECTION, &[], "waitaof"),
];
