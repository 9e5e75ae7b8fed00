//! Fuzzes the Lua libraries: decoded JSON and MessagePack must round-trip.
//!
//! Only lengths are compared, because the order of a table's keys can change. The input is also
//! used as a pattern and its subject.
#![no_main]

use infinicache_script::{Script, Stop, run};
use libfuzzer_sys::fuzz_target;
use redis_protocol::resp2::types::BytesFrame;

const SCRIPT: &str = "
local function check(write, read)
  local values = {pcall(read, ARGV[1])}
  if values[1] then
    local is_written, text = pcall(write, unpack(values, 2))
    if is_written then
      -- Values nested too deeply are encoded as nil and dropped, so compare the second pass.
      local _, is_same = pcall(function()
        local pruned = write(read(text))
        return #write(read(pruned)) == #pruned
      end)
      assert(is_same, 'the round trip changes the value')
    end
  end
end
check(cjson.encode, cjson.decode)
check(cmsgpack.pack, cmsgpack.unpack)
pcall(struct.unpack, ARGV[1], ARGV[1])
-- Short enough that backtracking ends quickly.
local pattern, subject = ARGV[1]:sub(1, 14), ARGV[1]:sub(15, 28)
pcall(string.find, subject, pattern)
pcall(string.gsub, subject, pattern, ARGV[1]:sub(29, 34))
local is_valid, copy = pcall(string.gsub, subject, pattern, '%0')
assert(not is_valid or copy == subject, 'replacing each match by itself changes the subject')
return 'fine'";

fuzz_target!(|bytes: &[u8]| {
    let (script, args) = (Script::new(SCRIPT.into()), [bytes.to_vec().into()]);
    let reply = run(&script, &[], &args, &Stop::default(), |_| BytesFrame::Null);
    assert_eq!(reply, BytesFrame::BulkString("fine".into()));
});
